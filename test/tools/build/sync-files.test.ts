import { readFileSync, readdirSync, statSync, utimesSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { syncFiles } from '../../../tools/build/sync-files.ts'
import { createTempDirectory } from '../../harness/helpers/workers.ts'

test('a second build replaces and removes files, but never touches an unchanged one', () => {
  const dist = join(createTempDirectory(), 'dist')
  const build = (texts: Record<string, string>): void => {
    const files = new Map(Object.entries(texts).map(([name, text]) => [join(dist, name), text]))
    syncFiles([dist], files)
  }
  build({ 'bin/same.js': 'same', 'bin/removed.js': '', 'changed.js': 'old' })
  utimesSync(join(dist, 'bin/same.js'), 0, 0)
  build({ 'bin/same.js': 'same', 'changed.js': 'new' })
  expect(statSync(join(dist, 'bin/same.js')).mtimeMs).toBe(0)
  expect(readdirSync(join(dist, 'bin'))).toEqual(['same.js'])
  expect(readFileSync(join(dist, 'changed.js'), 'utf8')).toBe('new')
})
