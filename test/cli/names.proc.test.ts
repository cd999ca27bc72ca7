/** How the CLI prints names, and which arguments it does not take for a name. */

import { writeFileSync } from 'node:fs'
import { expect, test } from 'vitest'
import { getDisplayWidth } from '../../src/cli/terminal.ts'
import { connect } from '../harness/connect.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { BIN, CliSandbox, type ExitResult } from '../harness/helpers/cli.ts'
import { Terminal, hasTmux } from './helpers/terminal.ts'

const PERSIAN = 'کتاب\u200Cها'
const EMOJI = '👩\u200D💻'
const REORDERED = 'pay\u202Eroll'
const SECRET_URL = 'redis://:QJXZ@127.0.0.1:1'
const TOKEN = `4711.${'a'.repeat(22)}`

async function runCli(sandbox: CliSandbox, ...args: string[]): Promise<ExitResult> {
  const result = await sandbox.start(args, { env: { HOLDFAST_URL: sandbox.url } }).ended
  return { ...result, stdout: Buffer.from(result.stdout, 'latin1').toString() }
}

async function holdLocks(names: readonly string[], prefix = ''): Promise<CliSandbox> {
  const sandbox = new CliSandbox()
  const locks = closeAfterTest(connect(sandbox.url, { prefix }))
  for (const name of names) await locks.acquire(name, { detached: true, ttl: '1h' })
  return sandbox
}

test.for([
  ['', [EMOJI, REORDERED, ' a b ', '-json', '--help', SECRET_URL]],
  [`${PERSIAN}:`, ['a', PERSIAN, 'n'.repeat(512)]],
] as const)('show and release accept what ls -q prints, with the prefix %j', async (row) => {
  const [prefix, names] = row
  const sandbox = await holdLocks(names, prefix)
  const listed = (await runCli(sandbox, 'ls', '-q', prefix)).stdout.split('\n').slice(0, -1)
  expect(new Set(listed)).toEqual(new Set(names.map((name) => prefix + name)))
  for (const name of listed) {
    const { stdout } = await runCli(sandbox, 'show', '--', name)
    const [, fencingToken = ''] = /fencing token (\d+)/.exec(stdout) ?? []
    await runCli(sandbox, 'release', '--force', '--fencing-token', fencingToken, '--', name)
  }
  expect(await runCli(sandbox, 'ls', '-q')).toMatchObject({ code: 0, stdout: '' })
})

test('in a table, ordinary names are readable, and distinct names look distinct', async () => {
  const sandbox = await holdLocks([
    PERSIAN,
    EMOJI,
    REORDERED,
    'payroll',
    'payroll ',
    'pay\u200Droll',
  ])
  const rows = (await runCli(sandbox, 'ls')).stdout.trimEnd().split('\n').slice(1)
  const cells = rows.map((row) => row.slice(0, row.indexOf('detached')))
  expect(new Set(cells.map((cell) => cell.trimEnd()))).toEqual(
    new Set([PERSIAN, EMOJI, 'pay⟨202e⟩roll', 'payroll', '"payroll "', 'pay⟨200d⟩roll']),
  )
  expect(new Set(cells.map(getDisplayWidth)).size).toBe(1)
  expect([PERSIAN, EMOJI].map(getDisplayWidth)).toEqual([6, 2])
  expect((await runCli(sandbox, 'show', PERSIAN)).stdout).toContain(`release "${PERSIAN}"`)
})

test('results and messages escape a name, and show does not call the escaped name free', async () => {
  const sandbox = await holdLocks([REORDERED])
  expect((await runCli(sandbox, 'show', REORDERED)).stdout).toMatch(/^pay⟨202e⟩roll: lock\n/)
  const busy = await runCli(sandbox, 'run', '-n', REORDERED, '--', 'true')
  expect(busy.stderr).toContain('"pay⟨202e⟩roll" is held')
  expect((await runCli(sandbox, 'show', 'pay⟨202e⟩roll')).stdout).toContain('holdfast ls -q')
})

test.skipIf(!hasTmux)('in a terminal, ls -q escapes a name too', async () => {
  const sandbox = await holdLocks([REORDERED])
  const terminal = new Terminal(sandbox, 100)
  terminal.type(`${process.execPath} ${BIN} ls -q --url ${sandbox.url}`)
  await terminal.waitForScreen(/^pay\S*202e\S*roll$/m)
})

test.for([
  ['ls', SECRET_URL],
  ['ls', '-q', 'postgres://db/shop'],
  ['ls', '--json', 'https://app:QJXZ@example.com'],
  ['ls', 'password = QJXZ host=db'],
  ['ls', 'app:QJXZ@db:15432/shop'],
  ['ls', 'https://QJXZ@example.com/feed'],
  ['ls', 'DATABASE_URL=postgres://app:QJXZ/1@db/shop'],
  ['run', ':QJXZ@db:16379', '--', 'true'],
  ['run', 'app:QJXZ@tcp(db:3306)/shop', '--', 'true'],
  ['run', 'redis://db?auth=QJXZ', '--', 'true'],
  ['run', 'db:6380,password=QJXZ', '--', 'true'],
  ['run', 'Server=db;Pwd=QJXZ', '--', 'true'],
  ['show', SECRET_URL],
  ['release', '--request', SECRET_URL],
  ['release', '--token', TOKEN, SECRET_URL],
  ['renew', '--token', TOKEN, '--ttl', '1m', SECRET_URL],
  ['job', 'pause', SECRET_URL],
  ['show', `${SECRET_URL}/${'0'.repeat(600)}`],
])('a URL is not taken for an unused name: %s %s', async (args) => {
  const { code, stdout, stderr } = await runCli(await holdLocks(['a']), ...args)
  expect({ code, stdout }).toEqual({ code: 64, stdout: '' })
  expect(stderr).toContain("Pass the server's URL in --url")
  expect(stderr).not.toContain('QJXZ')
})

test('a lock may be named after a URL without a password', async () => {
  const sandbox = await holdLocks(['a'])
  for (const name of [
    'https://example.com:8443/@ann/feed',
    'https://example.com:8443?mail=ann@example.com',
    'postgres://app@db/shop',
    'docker://nginx:1.25@sha256:12ab',
    'user:bob@example.com',
    'reset-password:42',
  ])
    expect(await runCli(sandbox, 'run', name, '--', 'true')).toMatchObject({ code: 0, stderr: '' })
  const shown = await runCli(sandbox, 'show', 'https://example.com/feed')
  expect(shown).toMatchObject({ code: 0, stdout: 'https://example.com/feed is free\n' })
})

test.for([
  ['deploy\r', 'prefix contains a control character'],
  ['a'.repeat(100_000), 'prefix has 100000 '],
] as const)('ls refuses a prefix that no name can have (%#)', async ([prefix, message]) => {
  const result = await runCli(await holdLocks(['deploy']), 'ls', prefix)
  expect(result).toMatchObject({ code: 64, stdout: '', stderr: expect.stringContaining(message) })
})

test('run says that it does not lock a file whose absolute path is the name', async () => {
  const sandbox = new CliSandbox()
  const file = sandbox.path('backup.lock')
  writeFileSync(file, '')
  expect(await runCli(sandbox, 'run', '-q', file, '--', 'echo', 'ran')).toMatchObject({
    code: 0,
    stdout: 'ran\n',
    stderr: expect.stringContaining('programs that use flock on it are not excluded'),
  })
  for (const name of [sandbox.dir, sandbox.path('missing'), `${file}/a`, 'package.json'])
    expect(await runCli(sandbox, 'run', name, '--', 'true')).toMatchObject({ code: 0, stderr: '' })
})

test('the stored message of a failure is one line without a password', async () => {
  const sandbox = new CliSandbox()
  const job = closeAfterTest(connect(sandbox.url)).job(
    'sync',
    { cron: '@daily', storeErrorMessage: true },
    () => Promise.reject(new Error('no postgres://app:QJXZ@db\nnext')),
  )
  await expect(job.run()).rejects.toThrow('QJXZ')
  const { stdout } = await runCli(sandbox, 'show', 'sync')
  expect(stdout).toContain('Error: no postgres://app:…@db next\n')
})
