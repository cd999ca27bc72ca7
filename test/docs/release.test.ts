import { execFileSync } from 'node:child_process'
import { cpSync, existsSync, globSync, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { createReleaseReadme } from './release.ts'

test('on npm, each link of the README leads to a file of the release', () => {
  const readme = createReleaseReadme('me/holdfast', 'v1.2.3')
  const targets = [...readme.matchAll(/(?:\]\(|src(?:set)?=")([^)"]+)/g)].map(
    ([, target]) => target!,
  )
  const files = targets.map((target) =>
    /^https:\/\/(?:github\.com\/me\/holdfast\/blob|raw\.githubusercontent\.com\/me\/holdfast)\/v1\.2\.3\/([^#]+)/.exec(
      target,
    ),
  )
  expect(targets.length).toBeGreaterThan(1)
  expect(targets.filter((_, index) => !existsSync(files[index]?.[1] ?? ''))).toEqual([])
})

test('after the first release, every page installs the package from npm', () => {
  const copy = mkdtempSync(join(tmpdir(), 'holdfast-release-'))
  onTestFinished(() => rmSync(copy, { recursive: true }))
  const pages = globSync(['*.md', 'docs/**/*.md', 'site/*.md'])
  for (const page of pages) cpSync(page, join(copy, page))
  execFileSync(process.execPath, [resolve('tools/docs/first-release.mjs')], { cwd: copy })
  const texts = pages.map((page) => readFileSync(join(copy, page), 'utf8'))
  const preReleasePattern = /not on npm|on npm:|发布到 npm|no published version|holdfast-0/
  const stale = pages.filter((_, index) => preReleasePattern.test(texts[index]!))
  expect(stale).toEqual([])
  expect(texts.filter((text) => text.includes('npm install holdfast'))).not.toEqual([])
})
