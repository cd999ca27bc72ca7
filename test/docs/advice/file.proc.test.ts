/** Follows the advice of the file backend's messages. */

import { execSync, spawnSync } from 'node:child_process'
import { chmodSync, mkdirSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { BIN } from '../../harness/helpers/cli.ts'
import { createTempDirectory } from '../../harness/helpers/workers.ts'
import { expectLock, extract, getCommands, readError } from './helpers.ts'

/** Creates a directory whose name must be quoted in a shell. */
function createStore(mode: string): string {
  const directory = join(createTempDirectory(), "it's")
  mkdirSync(directory)
  chmodSync(directory, mode)
  return directory
}

test.for([
  ['770', ''],
  ['777', ''],
  ['777', '?shared'],
  ['707', '?shared'],
] as const)('a directory that others can write to (%s%s): chmod', async ([mode, query]) => {
  const url = `file:${createStore(mode)}${query}`
  execSync(getCommands(await readError(url, 'could forge locks'))[0]!)
  await expectLock(url)
})

test('?shared is advised only where it works', async () => {
  const url = `file:${createStore('770')}`
  await expectLock(url + extract(await readError(url, 'could forge locks'), /add (\?\w+)/))
  expect(await readError(`file:${createStore('777')}`, 'could forge')).not.toContain('?shared')
})

test('a private directory cannot be shared', async () => {
  const url = `file:${createStore('700')}`
  await readError(`${url}?shared`, 'use a new directory, or remove ?shared')
  await expectLock(url)
  await expectLock(`${url}-new?shared`)
})

test('a path that cannot be a directory', async () => {
  const root = createTempDirectory()
  writeFileSync(join(root, 'file'), '')
  symlinkSync('loop', join(root, 'loop'))
  await readError(`file:${root}/file/store`, 'use another path')
  await readError(`file:${root}/loop/store`, 'use another directory')
  await readError(`file:${root}/${'x'.repeat(300)}`, 'use a shorter path')
  await expectLock(`file:${root}/store`)
})

test('a corrupt log', async () => {
  const directory = createStore('700')
  await expectLock(`file:${directory}`)
  writeFileSync(join(directory, 'log.1'), 'garbage\n')
  await readError(`file:${directory}`, 'then remove its directory')
  rmSync(directory, { recursive: true })
  await expectLock(`file:${directory}`)
})

test('a file size limit', async () => {
  const url = `file:${createStore('700')}`
  const args = [process.execPath, BIN, 'run', 'a', '--nonblock', '--url', url, '--', 'true']
  const runAfter = (command: string) =>
    spawnSync('sh', ['-c', `${command}; exec "$0" "$@"`, ...args], { encoding: 'utf8' })
  const command = extract(runAfter('ulimit -f 0').stderr, /raise .* \((ulimit.*?)\)/)
  expect(runAfter(`${command} 100000`).status).toBe(0)
})
