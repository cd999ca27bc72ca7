/**
 * Runs TypeDoc, which is too slow for `npm test`. reference.test.ts checks what the pages cover.
 */

import { spawnSync } from 'node:child_process'
import { mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { readPage } from '../../tools/docs/pages.ts'
import { installPackages } from '../../tools/packages.mjs'

await installPackages('site', 'checks')

test('docs/api is up to date, and TypeDoc has no warning. If not, run: npm run generate', () => {
  const generated = mkdtempSync(join(tmpdir(), 'holdfast-api-'))
  onTestFinished(() => rmSync(generated, { recursive: true, force: true }))
  const { status, stdout, stderr } = spawnSync(
    process.execPath,
    ['site/reference/main.ts', generated],
    { encoding: 'utf8' },
  )
  expect(status, stdout + stderr).toBe(0)
  expect(readdirSync('docs/api').sort()).toEqual(readdirSync(generated).sort())
  for (const name of readdirSync(generated))
    expect(readPage(join('docs/api', name)), name).toBe(readPage(join(generated, name)))
}, 300_000)
