/** The package as the compiler of a user sees it, in a strict project of its own. */

import { spawnSync } from 'node:child_process'
import { cpSync, mkdtempSync, mkdirSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join, resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { afterAll, beforeAll, expect, test } from 'vitest'
import type * as Package from '../../src/index.ts'
import { install, pack } from '../harness/helpers/package.ts'

const SETTINGS = {
  ...{
    target: 'es2020',
    module: 'nodenext',
    types: ['node'],
    noEmit: true,
    strict: true,
    skipLibCheck: false,
  },
  ...{
    noUncheckedIndexedAccess: true,
    exactOptionalPropertyTypes: true,
    noPropertyAccessFromIndexSignature: true,
  },
  ...{ noImplicitOverride: true, verbatimModuleSyntax: true, noUncheckedSideEffectImports: true },
}

let projectDirectory: string

beforeAll(() => {
  projectDirectory = mkdtempSync(join(tmpdir(), 'holdfast-types-'))
  install(projectDirectory, pack(projectDirectory).filename, { type: 'module' })
  // Another package of the workspace has a copy of its own, because it has another version of a client.
  mkdirSync(join(projectDirectory, 'orders/node_modules'), { recursive: true })
  cpSync(
    join(projectDirectory, 'node_modules/holdfast'),
    join(projectDirectory, 'orders/node_modules/holdfast'),
    {
      recursive: true,
    },
  )
  for (const [folder, version] of Object.entries({ '.': '6.0.0', orders: '5.0.0' })) {
    const client = join(projectDirectory, folder, 'node_modules/ioredis/package.json')
    mkdirSync(dirname(client))
    writeFileSync(client, JSON.stringify({ name: 'ioredis', version }))
  }
  for (const name of ['@types', '@opentelemetry', 'prom-client', 'undici-types'])
    symlinkSync(resolve('node_modules', name), join(projectDirectory, 'node_modules', name))
})

afterAll(() => rmSync(projectDirectory, { recursive: true, force: true }))

/** Returns the compiler's errors, without their locations. */
function compile(files: Readonly<Record<string, string>>, settings: object = {}): string {
  const config = { compilerOptions: { ...SETTINGS, ...settings }, files: Object.keys(files) }
  for (const [name, text] of Object.entries({ ...files, 'tsconfig.json': JSON.stringify(config) }))
    writeFileSync(join(projectDirectory, name), text)
  const { stdout } = spawnSync(process.execPath, [
    resolve('node_modules/typescript/bin/tsc'),
    '-p',
    projectDirectory,
  ])
  return String(stdout).replaceAll(/^\S+: error /gm, '')
}

test('all parts of the package compile with all strict settings', () => {
  const parts = ['store', 'fencing', 'testing', 'otel', 'prometheus', 'ui']
  expect(
    compile({
      'all.ts': ['', ...parts.map((part) => `/${part}`)]
        .map((part) => `import 'holdfast${part}'\n`)
        .join(''),
    }),
  ).toBe('')
})

test('a library can emit declarations for the types that it infers', () => {
  const text = `import { type Target, connect, isHoldfastError } from 'holdfast'
import { memoryBackend, simulatedTime } from 'holdfast/testing'
export const backend = memoryBackend()
export const runtime = simulatedTime().runtime()
export const locks = connect(backend)
export const { admin } = locks
export const orDefault = (target?: Target) => target ?? 'memory:'
export const narrow = (error: unknown) => (isHoldfastError(error) ? error : undefined)
export const unlessBusy = (error: unknown) =>
  isHoldfastError(error) && error.code !== 'LOCK_BUSY' ? error : undefined\n`
  expect(compile({ 'library.ts': text }, { declaration: true })).toBe('')
})

test('the contract of a backend cannot be imported, called or implemented', () => {
  const text = `import { type Backend, memoryBackend } from 'holdfast/testing'
export type { Command } from 'holdfast/backend'
memoryBackend().execute([])
export const custom: Backend = { close: () => memoryBackend().close() }\n`
  expect(compile({ 'opaque.ts': text })).toMatch(
    /^TS2307: .*holdfast\/backend.*\nTS2339: .*'execute'.*\nTS2741: .*~holdfast/,
  )
})

const CALLS = {
  "locks.run('a', { wiat: '10s' }, () => 1)":
    /^TS2769: .*\n.*last overload.*\n.*'wiat' does not exist/,
  "locks.acquire('a', { wait: '10sec' })":
    /last overload.*\n.*'"10sec"' is not assignable to type 'Duration \| undefined'/,
  "locks.tryAcquire('a', { timeout: '10s' })": /last overload.*\n.*'timeout' does not exist/,
  "locks.job('a', { cron: '@daily', timezone: 'UTC' }, () => 1)":
    /^TS2561: .*Did you mean to write 'timeZone'/,
  "connect('memory:', { ttl: '30' })": /^TS2322: Type '"30"' is not assignable/,
  "connect('memory:', { ttl: String(process.env['TTL']) })":
    /^TS2322: Type 'string' is not assignable to type 'Duration/,
  "locks.run(['a', 'b'], { wait: '1.5h', ttl: '500ms' }, ({ fencingTokens }) => fencingTokens.size)":
    /^$/,
  "connect('memory:', { ttl: String(process.env['TTL']) as Duration, wait: 5 })": /^$/,
}

test.each(Object.entries(CALLS))('the compiler explains %s', (call, pattern) => {
  const text = `import { type Duration, connect } from 'holdfast'
export const locks = connect('memory:')
export const wait: Duration = '10s'
export const call = () => ${call}\n`
  expect(compile({ 'call.ts': text })).toMatch(pattern)
})

test('two copies of the package in one program are compatible', async () => {
  const errors = compile({
    'orders/index.ts': `import type { Locks } from 'holdfast'
import { type SimulatedTime, memoryBackend } from 'holdfast/testing'
export const backend = memoryBackend()
export const pay = (locks: Locks, time: SimulatedTime) => locks.run('order', () => time.now)\n`,
    'web.ts': `import { connect } from 'holdfast'
import { simulatedTime } from 'holdfast/testing'
import { backend, pay } from './orders/index.js'
export const paid: Promise<number> = pay(connect(backend), simulatedTime())\n`,
  })
  expect(errors).toBe('')

  const load = (folder: string): Promise<typeof Package> =>
    import(
      pathToFileURL(join(projectDirectory, folder, 'node_modules/holdfast/dist/index.js')).href
    )
  const [{ connect }, otherCopy] = [await load('.'), await load('orders')]
  const locks = connect('memory:')
  await locks.acquire('order')
  const error = await locks.acquire('order', { wait: 0 }).catch((thrown: unknown) => thrown)
  const names = Object.entries(otherCopy).filter(
    ([name, errorClass]) => name.endsWith('Error') && error instanceof (errorClass as never),
  )
  expect(names.map(([name]) => name)).toEqual(['HoldfastError', 'LockBusyError'])
  class Subclass extends otherCopy.LockBusyError {}
  expect(error).not.toBeInstanceOf(Subclass)
  expect(new Subclass('a')).toBeInstanceOf(Subclass)
  await locks.close()
})
