/** The commands that inspect locks: `ls`, `show`, `release`, `doctor`, `schema`. */

import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { type AddressInfo, createServer } from 'node:net'
import { Redis } from 'ioredis'
import { expect, onTestFinished, test } from 'vitest'
import { assessLocks } from '../../src/admin/status.ts'
import { connect } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import {
  CliProcess,
  CliSandbox,
  DAILY,
  type ExitResult,
  isProcessRunning,
  until,
} from '../harness/helpers/cli.ts'
import { createCrowdedDeadlock } from '../harness/helpers/deadlock.ts'
import { freePort } from '../harness/servers/free-port.ts'
import { RedisServer } from '../harness/servers/redis.ts'

const runCli = (sandbox: CliSandbox, command: string, ...args: string[]): Promise<ExitResult> =>
  sandbox.start([command, '--url', sandbox.url, ...args]).ended

test('ls and show say who holds and who waits, also as JSON', async () => {
  const sandbox = new CliSandbox()
  const holder = await sandbox.startHolder('list/a')
  const waiter = await sandbox.startWaiter('list/a')
  const { stdout, stderr, code } = await runCli(sandbox, 'ls', 'list/')
  expect({ stderr, code }).toEqual({ stderr: '', code: 0 })
  expect(stdout).toMatch(
    new RegExp(`\nlist/a +held +\\S+ pid ${holder.pid} .* 1 +\\d+m \\d\\ds\n$`),
  )
  expect(await runCli(sandbox, 'ls', '-q')).toMatchObject({ stdout: 'list/a\n' })
  expect(await runCli(sandbox, 'ls', 'other')).toMatchObject({
    stdout: 'no lock with the prefix "other" is held\n',
    code: 0,
  })
  const statuses = [
    { name: 'list/a', kind: 'lock', holders: [{ owner: { pid: holder.pid } }], waiters: [{}] },
  ]
  expect(JSON.parse((await runCli(sandbox, 'ls', '--json')).stdout)).toMatchObject(statuses)
  expect(JSON.parse((await runCli(sandbox, 'show', 'list/a', '--json')).stdout)).toMatchObject(
    statuses,
  )
  expect((await runCli(sandbox, 'show', 'list/a')).stdout).toMatch(
    new RegExp(`^  1st .* pid ${waiter.pid} `, 'm'),
  )
  sandbox.finishHolder()
  await waiter.ended
  expect(await runCli(sandbox, 'show', 'list/a')).toMatchObject({
    code: 0,
    stdout: 'list/a is free\n',
  })
})

test('ls and show report a deadlock, also through a lock that they do not print', async () => {
  const server = closeAfterTest(await RedisServer.start())
  const locks = closeAfterTest(connect(server.url, { prefix: 'shop:' }))
  const stop = new AbortController()
  const nest = (outer: string, inner: string) =>
    locks.run(outer, async () => {
      await until(async () => (await locks.admin.inspect(inner)) !== undefined, 'the other hold')
      await locks.run(inner, { signal: stop.signal }, () => {})
    })
  const runs = Promise.allSettled([nest('a', 'b'), nest('b', 'a')])
  const readStatus = async () => assessLocks(await Array.fromAsync(locks.admin.list()))[0]?.status
  await until(async () => (await readStatus()) === 'deadlock', 'the deadlock')
  const run = (...args: string[]) => new CliProcess([...args, '--url', server.url]).ended
  for (const args of [['ls'], ['ls', 'shop:a'], ['show', 'shop:a']]) {
    expect((await run(...args)).stdout).toMatch(/DEADLOCK[^]*"shop:a" waits for "shop:b"/)
    const names = args.length > 1 ? ['shop:a'] : ['shop:a', 'shop:b']
    expect(JSON.parse((await run(...args, '--json')).stdout)).toMatchObject(
      names.map((name) => ({ name, status: 'deadlock' })),
    )
  }

  const admin = new Redis(server.port)
  await admin.acl('SETUSER', 'default', '-scan')
  admin.disconnect()
  const withoutListing = await run('show', 'shop:a')
  expect(withoutListing.stdout).toContain('held by')
  expect(withoutListing.stderr).toContain('cannot check for a deadlock')
  stop.abort()
  await runs
})

test('the commands for both locks of a deadlock remove one waiter, and no holder', async () => {
  const { url } = closeAfterTest(await RedisServer.start())
  const locks = closeAfterTest(connect(url, { ttl: '10m', wait: '10m' }))
  const commands: string[][] = []
  const nest = <T>(outer: string, inner: string, work: () => T) =>
    locks.run(outer, async () => {
      await until(async () => (await locks.admin.inspect(inner)) !== undefined, 'the other hold')
      return locks.run(inner, work)
    })
  const outcomes = Promise.allSettled([
    nest('b', 'a', () => {}),
    // The second command runs while its waiter holds the lock.
    nest('a', 'b', () => new CliProcess(commands[1]!).ended),
  ])
  const readStatus = async () => assessLocks(await Array.fromAsync(locks.admin.list()))[0]?.status
  await until(async () => (await readStatus()) === 'deadlock', 'the deadlock')
  for (const name of ['a', 'b']) {
    const { stdout } = await new CliProcess(['show', name, '--url', url]).ended
    commands.push(/holdfast (release .*)/.exec(stdout)![1]!.split(' '))
  }
  expect(await new CliProcess(commands[0]!).ended).toMatchObject({ code: 0 })
  expect(await outcomes).toMatchObject([
    { reason: { code: 'FORCE_RELEASED' } },
    { value: { code: 75, stderr: expect.stringMatching(/nothing was changed; let it finish\n$/) } },
  ])
  expect(await locks.run('b', () => 'ran')).toBe('ran')
  // A repeated command must not suggest the removal of a later holder.
  expect(await locks.run('a', () => new CliProcess(commands[0]!).ended)).toMatchObject({
    code: 75,
    stderr: expect.stringMatching(/nothing was changed\n$/),
  })
})

test('show marks the one waiter in 100 that forms a deadlock, and its command ends it', async () => {
  const { url } = closeAfterTest(await RedisServer.start())
  const { fencingToken, outcomes } = await createCrowdedDeadlock(url)
  const json = await new CliProcess(['show', 'a', '--json', '--url', url]).ended
  expect(JSON.parse(json.stdout)).toMatchObject([
    { waiterCount: 100, deadlockedWaiters: [{ fencingToken: String(fencingToken) }] },
  ])
  const { stdout } = await new CliProcess(['show', 'a', '--url', url]).ended
  expect(stdout.match(/\d+\w\w DEADLOCK/g)).toEqual(['76th DEADLOCK'])
  expect(stdout).not.toContain('--request')
  const command = `release a --force --fencing-token ${fencingToken} --if-waiting`
  expect(stdout.match(/release a .*(?= --url)/g)).toEqual([command])
  await new CliProcess([...command.split(' '), '--url', url]).ended
  expect(await outcomes).toMatchObject([
    { reason: { code: 'FORCE_RELEASED' } },
    { status: 'fulfilled' },
  ])
})

test('release --if-waiting removes neither a holder nor anybody else', async () => {
  const sandbox = new CliSandbox()
  const locks = closeAfterTest(connect(sandbox.url, { ttl: '10m' }))
  const { fencingToken } = await locks.acquire('a')
  for (const [token, reason] of [
    [fencingToken, 'that waiter holds the lock by now'],
    [fencingToken + 1n, 'no holder or waiter has fencing token'],
  ] as const) {
    const flags = ['--force', '--fencing-token', String(token), '--if-waiting']
    const { code, stderr } = await runCli(sandbox, 'release', 'a', ...flags)
    expect({ code, stderr }).toEqual({ code: 75, stderr: expect.stringContaining(reason) })
    expect(stderr).not.toContain('holdfast release')
  }
  expect((await locks.admin.inspect('a'))?.holders).toMatchObject([{ fencingToken }])
})

test.for([
  ['run', 'held'],
  ['run --max-hold 1h', 'held'],
  ['run --permits 1/2', 'held'],
  [`run ${DAILY.join(' ')}`, 'running'],
  ['lead', 'leading'],
] as const)('holdfast %s is never a long hold', async ([line, status]) => {
  const sandbox = new CliSandbox()
  const script = 'touch $DIR/up; while :; do sleep 0.1; done'
  sandbox.start([...line.split(' '), 'x', '--url', sandbox.url, '--', 'sh', '-c', script])
  await sandbox.waitForFile('up')
  const listing = await Array.fromAsync(closeAfterTest(connect(sandbox.url)).admin.list())
  const tenMinutesLater = listing.map((lock) => ({
    ...lock,
    holders: lock.holders.map((holder) => ({ ...holder, heldMs: 600_000 })),
  }))
  expect(assessLocks(tenMinutesLater)).toMatchObject([{ status }])
})

test('an option before the command: 64, and where to write it', async () => {
  expect(await new CliSandbox().start(['--url', 'redis://:secret@host', 'ls']).ended).toMatchObject(
    {
      code: 64,
      stderr: 'holdfast: options come after the command; write holdfast ls --url\n',
    },
  )
})

test('a missing directory is reported, and inspection does not create it', async () => {
  const sandbox = new CliSandbox()
  const typo = sandbox.path('typo')
  for (const args of [['ls'], ['show', 'x'], ['release', 'x', '--request']])
    expect(await sandbox.start([...args, '--url', `file:${typo}`]).ended).toMatchObject({
      code: 0,
      stderr: `holdfast: ${typo} does not exist; the first lock creates it\n`,
    })
  expect(existsSync(typo)).toBe(false)
})

test('the command that show prints requests a release, for any kind of lock', async () => {
  const sandbox = new CliSandbox()
  const holder = await sandbox.startHolder('some', '--permits', '1/2')
  const { stdout } = await runCli(sandbox, 'show', 'some')
  expect(stdout).toContain('some: semaphore, one permit held, limit 2\n')
  const line = /^ +release +holdfast (.+)$/m.exec(stdout)![1]!
  expect(await sandbox.start(line.split(' ')).ended).toMatchObject({
    code: 0,
    stdout: 'some is released\n',
  })
  expect(await holder.ended).toMatchObject({ signal: 'SIGTERM' })
  expect(await runCli(sandbox, 'release', 'some', '--request')).toMatchObject({
    code: 0,
    stdout: expect.stringMatching(/is free; no request was sent/) as string,
  })
})

test('show prints separate commands for a lock and an election with the same name', async () => {
  const sandbox = new CliSandbox()
  const script = 'touch $DIR/$0; while :; do sleep 0.02; done'
  const [lock, leader] = ['run', 'lead'].map((command) =>
    sandbox.start([command, 'both', '--url', sandbox.url, '--', 'sh', '-c', script, command]),
  )
  await Promise.all([sandbox.waitForFile('run'), sandbox.waitForFile('lead')])
  const lines = [
    ...(await runCli(sandbox, 'show', 'both')).stdout.matchAll(/^ +release +holdfast (.+)$/gm),
  ]
  const [first, second] = lines.map(([, line]) => line!.split(' '))
  expect(await sandbox.start(second!).ended).toMatchObject({
    code: 0,
    stdout: 'both is released\n',
  })
  expect(isProcessRunning(lock!.pid)).toBe(true)
  leader!.kill('SIGTERM')
  await leader!.ended
  expect(await sandbox.start(first!).ended).toMatchObject({ code: 0 })
  expect(await lock!.ended).toMatchObject({ signal: 'SIGTERM' })
})

test('a command that was printed for a mail or a log names the server', async () => {
  const sandbox = new CliSandbox()
  await sandbox.startHolder('mailed')
  const { stdout } = await sandbox.start(['show', 'mailed'], { env: { HOLDFAST_URL: sandbox.url } })
    .ended
  expect(stdout).toContain(`release  holdfast release mailed --request --url ${sandbox.url}\n`)
})

test("a server's error message cannot control the terminal", async () => {
  const server = createServer((socket) => {
    socket
      .on('error', () => {})
      .on('data', () => socket.write('-ERR \u001B]0;owned\u0007 hello\r\n'))
  })
  onTestFinished(() => void server.close())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const url = `redis://127.0.0.1:${(server.address() as AddressInfo).port}`
  for (const args of [
    ['ls'],
    ['show', 'x'],
    ['release', 'x', '--request'],
    ['run', 'x', '-n', '--', 'true'],
    ['doctor'],
  ]) {
    const [command = '', ...rest] = args
    const { stdout, stderr } = await new CliSandbox().start([command, '--url', url, ...rest]).ended
    expect(stdout + stderr).toMatch(/hello/)
    expect(Buffer.from(stdout, 'latin1').toString() + stderr).not.toMatch(/[^\P{Cc}\n]/u)
  }
})

test('a job that exits with 0 after a release request is not done', async () => {
  const sandbox = new CliSandbox()
  const line = 'trap "exit 0" TERM; touch $DIR/up; while :; do sleep 0.02; done'
  const holder = sandbox.sh('x', line, ...DAILY)
  await sandbox.waitForFile('up')
  expect(await runCli(sandbox, 'release', 'x', '--request')).toMatchObject({
    code: 0,
    stdout: 'x is released\n',
  })
  expect(await holder.ended).toMatchObject({
    signal: 'SIGTERM',
    stderr: expect.stringContaining('"x" is not done (it was interrupted by SIGTERM)') as string,
  })
  expect(await sandbox.readFailure('x')).toBe('Command RELEASE_REQUESTED')
  expect((await sandbox.sh('x', 'echo ran', ...DAILY).ended).stdout).toBe('ran\n')
})

test('a holder that ignores a release request keeps the lock until it is force-released by its own fencing token', async () => {
  const sandbox = new CliSandbox()
  // SIGCONT does not end the command.
  const holder = await sandbox.startHolder('kept', '--signal', 'CONT', '--ttl', '10')
  const fencingToken = sandbox.read('fence').trim()
  const requested = await runCli(sandbox, 'release', 'kept', '--request', '--wait', '1')
  expect(requested).toMatchObject({ code: 75, stdout: '' })
  expect(requested.stderr).toContain('"kept": was not released within 1.0 s; now:\n')
  expect(requested.stderr).toContain(
    `  release  holdfast release kept --force --fencing-token ${fencingToken} --url ${sandbox.url}\n`,
  )
  const wrongToken = await runCli(sandbox, 'release', 'kept', '--force', '--fencing-token', '1')
  expect(wrongToken).toMatchObject({
    code: 75,
    stderr: expect.stringMatching(
      /no holder or waiter has fencing token 1, so nothing was changed/,
    ) as string,
  })
  expect(isProcessRunning(holder.pid)).toBe(true)
  expect(
    await runCli(sandbox, 'release', 'kept', '--force', '--fencing-token', fencingToken),
  ).toMatchObject({
    code: 0,
    stderr: '',
  })
  expect(await holder.ended).toMatchObject({ code: 79 })
})

test('doctor: 0 if the locks are safe, 69 if the server is unreachable, 78 for an unsafe setting', async () => {
  const sandbox = new CliSandbox()
  await sandbox.run('x', '--', 'true').ended
  const safe = await runCli(sandbox, 'doctor')
  expect(safe).toMatchObject({
    code: 0,
    stderr: '',
    stdout: expect.stringMatching(/^ok {2}store .*\n(.*\n)+file: safe\n$/) as string,
  })
  const unreachable = await sandbox.start([
    'doctor',
    '--url',
    `redis://127.0.0.1:${await freePort()}`,
  ]).ended
  expect(unreachable).toMatchObject({
    code: 69,
    stderr: '',
    stdout: expect.stringMatching(
      /^ERROR {2}availability [^]*redis: locks are unavailable\n$/,
    ) as string,
  })
  const server = closeAfterTest(await RedisServer.start())
  const admin = new Redis(server.port)
  await admin.config('SET', 'maxmemory', '100mb')
  await admin.config('SET', 'maxmemory-policy', 'allkeys-lru')
  admin.disconnect()
  const unsafe = await sandbox.start(['doctor', '--json', '--url', server.url]).ended
  expect(unsafe.code).toBe(78)
  expect(JSON.parse(unsafe.stdout)).toMatchObject({ backendKind: 'redis', ok: false })
})

test('schema takes the namespace from the URL, and rejects the URL of another backend', async () => {
  const run = (database: string, url: string): Promise<ExitResult> =>
    new CliProcess(['schema', database], { env: { HOLDFAST_URL: url } }).ended
  const [postgres, mysql, mismatch] = await Promise.all([
    run('postgres', 'postgres://host/app?lockSchema=shop'),
    run('mysql', 'mysql://host/app?lockTable=shop_locks'),
    run('mysql', 'postgres://host/app?lockSchema=shop'),
  ])
  expect(postgres.stdout).toContain('"shop"')
  expect(mysql.stdout).toContain('`shop_locks`')
  expect(mismatch).toMatchObject({ code: 64, stdout: '' })
})

test('JSON escapes the control characters of a label, and keeps its value', async () => {
  const sandbox = new CliSandbox()
  const label = 'order \u009D0;title\u009C\u009B2J \u202E\u{E0001}\u007F'
  await sandbox.startHolder('x', '--label', label)
  const outputs = await Promise.all([
    runCli(sandbox, 'ls', '--json'),
    runCli(sandbox, 'show', 'x', '--json'),
    runCli(sandbox, 'show', `${label}y`, '--json'),
    runCli(sandbox, 'run', '--json', `${label}z`, '--', 'true'),
  ])
  for (const { stdout, stderr } of outputs) expect(stdout + stderr).toMatch(/^[ -~\n]+$/)
  expect(JSON.parse(outputs[0].stdout)).toMatchObject([{ holders: [{ owner: { label } }] }])
})
