/** The commands that look at locks: `ls`, `show`, `release`, `doctor`, `schema`. */
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import type { AddressInfo } from 'node:net'
import { createServer } from 'node:net'
import { Redis } from 'ioredis'
import { expect, onTestFinished, test } from 'vitest'
import { closeAfterTest } from '../helpers/cleanup.ts'
import { freePort } from '../../harness/servers/free-port.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import type { ExitResult } from './helpers/holdfast.ts'
import { CliSandbox, DAILY, isProcessRunning } from './helpers/holdfast.ts'

const say = (place: CliSandbox, op: string, ...words: string[]): Promise<ExitResult> =>
  place.start([op, '--url', place.url, ...words]).ended

test('ls and show say who holds and who waits, also as JSON', async () => {
  const place = new CliSandbox()
  const holder = await place.startHolder('list/a')
  const waiter = await place.startWaiter('list/a')
  const { stdout, stderr, code } = await say(place, 'ls', 'list/')
  expect({ stderr, code }).toEqual({ stderr: '', code: 0 })
  expect(stdout).toMatch(new RegExp(`\nlist/a +\\S+ pid ${holder.pid} .* 1 +\\d:\\d\\d\n$`))
  expect(await say(place, 'ls', '-q')).toMatchObject({ stdout: 'list/a\n' })
  expect(await say(place, 'ls', 'other')).toMatchObject({
    stdout: 'no lock with the prefix "other" is held\n',
    code: 0,
  })
  const views = [
    { name: 'list/a', kind: 'lock', holders: [{ owner: { pid: holder.pid } }], waiters: [{}] },
  ]
  expect(JSON.parse((await say(place, 'ls', '--json')).stdout)).toMatchObject(views)
  expect(JSON.parse((await say(place, 'show', 'list/a', '--json')).stdout)).toMatchObject(views)
  expect((await say(place, 'show', 'list/a')).stdout).toMatch(
    new RegExp(`^  1st .* pid ${waiter.pid} `, 'm'),
  )
  place.finishHolder()
  await waiter.ended
  expect(await say(place, 'show', 'list/a')).toMatchObject({ code: 0, stdout: 'list/a is free\n' })
})

test('an option before the command: 64, and where to write it', async () => {
  expect(await new CliSandbox().start(['--url', 'redis://:secret@host', 'ls']).ended).toMatchObject(
    {
      code: 64,
      stderr: 'holdfast: options come after the command; write holdfast ls --url\n',
    },
  )
})

test('a directory that does not exist is named, and a look does not create it', async () => {
  const place = new CliSandbox()
  const typo = place.path('typo')
  for (const words of [['ls'], ['show', 'x'], ['release', 'x', '--request']])
    expect(await place.start([...words, '--url', `file:${typo}`]).ended).toMatchObject({
      code: 0,
      stderr: `holdfast: ${typo} does not exist; the first lock creates it\n`,
    })
  expect(existsSync(typo)).toBe(false)
})

test('the command that show prints asks the holder, whatever kind of lock it is', async () => {
  const place = new CliSandbox()
  const holder = await place.startHolder('some', '--permits', '1/2')
  const line = /^ +release +holdfast (.+)$/m.exec((await say(place, 'show', 'some')).stdout)![1]!
  expect(await place.start(line.split(' ')).ended).toMatchObject({
    code: 0,
    stdout: 'some is released\n',
  })
  expect(await holder.ended).toMatchObject({ signal: 'SIGTERM' })
  expect(await say(place, 'release', 'some', '--request')).toMatchObject({
    code: 0,
    stdout: expect.stringMatching(/is free; no request was sent/) as string,
  })
})

test('of a lock and an election with the same name, show has a command for each, and it asks no other', async () => {
  const place = new CliSandbox()
  const until = 'touch $DIR/$0; while :; do sleep 0.02; done'
  const [lock, leader] = ['run', 'lead'].map((op) =>
    place.start([op, 'both', '--url', place.url, '--', 'sh', '-c', until, op]),
  )
  await Promise.all([place.waitForFile('run'), place.waitForFile('lead')])
  const lines = [
    ...(await say(place, 'show', 'both')).stdout.matchAll(/^ +release +holdfast (.+)$/gm),
  ]
  const [first, second] = lines.map(([, line]) => line!.split(' '))
  expect(await place.start(second!).ended).toMatchObject({ code: 0, stdout: 'both is released\n' })
  expect(isProcessRunning(lock!.pid)).toBe(true)
  leader!.kill('SIGTERM')
  await leader!.ended
  expect(await place.start(first!).ended).toMatchObject({ code: 0 })
  expect(await lock!.ended).toMatchObject({ signal: 'SIGTERM' })
})

test('a command that was printed for a mail or a log names the server', async () => {
  const place = new CliSandbox()
  await place.startHolder('mailed')
  const { stdout } = await place.start(['show', 'mailed'], { env: { HOLDFAST_URL: place.url } })
    .ended
  expect(stdout).toContain(`release  holdfast release mailed --request --url ${place.url}\n`)
})

test('what a server says cannot control the terminal', async () => {
  const server = createServer((socket) => {
    socket
      .on('error', () => {})
      .on('data', () => socket.write('-ERR \u001B]0;owned\u0007 hello\r\n'))
  })
  onTestFinished(() => void server.close())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const url = `redis://127.0.0.1:${(server.address() as AddressInfo).port}`
  for (const words of [
    ['ls'],
    ['show', 'x'],
    ['release', 'x', '--request'],
    ['run', 'x', '-n', '--', 'true'],
    ['doctor'],
  ]) {
    const [op = '', ...rest] = words
    const { stdout, stderr } = await new CliSandbox().start([op, '--url', url, ...rest]).ended
    expect(stdout + stderr).toMatch(/hello/)
    expect(stdout + stderr).not.toMatch(/[^\P{Cc}\n]/u)
  }
})

test('a job that exits with 0 after a release request is not done', async () => {
  const place = new CliSandbox()
  const line = 'trap "exit 0" TERM; touch $DIR/up; while :; do sleep 0.02; done'
  const holder = place.sh('x', line, ...DAILY)
  await place.waitForFile('up')
  expect(await say(place, 'release', 'x', '--request')).toMatchObject({
    code: 0,
    stdout: 'x is released\n',
  })
  expect(await holder.ended).toMatchObject({
    signal: 'SIGTERM',
    stderr: expect.stringContaining('"x" is not done (it was interrupted by SIGTERM)') as string,
  })
  expect((await place.sh('x', 'echo ran', ...DAILY).ended).stdout).toBe('ran\n')
})

test('a holder that does not heed it keeps the lock, until it is force-released by its fencing token, and by no other', async () => {
  const place = new CliSandbox()
  // SIGCONT does not end the command.
  const holder = await place.startHolder('kept', '--signal', 'CONT', '--ttl', '10')
  const fencingToken = place.read('fence').trim()
  const asked = await say(place, 'release', 'kept', '--request', '--wait', '1')
  expect(asked).toMatchObject({ code: 75, stdout: '' })
  expect(asked.stderr).toContain('"kept": was not released within 1.0 s; now:\n')
  expect(asked.stderr).toContain(
    `  release  holdfast release kept --force --fencing-token ${fencingToken} --url ${place.url}\n`,
  )
  const wrong = await say(place, 'release', 'kept', '--force', '--fencing-token', '1')
  expect(wrong).toMatchObject({
    code: 75,
    stderr: expect.stringMatching(
      /no holder or waiter has fencing token 1, so nothing was changed/,
    ) as string,
  })
  expect(isProcessRunning(holder.pid)).toBe(true)
  expect(
    await say(place, 'release', 'kept', '--force', '--fencing-token', fencingToken),
  ).toMatchObject({
    code: 0,
    stderr: '',
  })
  expect(await holder.ended).toMatchObject({ code: 79 })
})

test('doctor: 0 if the locks are safe, 69 where nobody is, 78 for a setting that endangers locks', async () => {
  const place = new CliSandbox()
  await place.run('x', '--', 'true').ended
  const safe = await say(place, 'doctor')
  expect(safe).toMatchObject({
    code: 0,
    stderr: '',
    stdout: expect.stringMatching(/^ok {2}store .*\n(.*\n)+file: safe\n$/) as string,
  })
  const nowhere = await place.start(['doctor', '--url', `redis://127.0.0.1:${await freePort()}`])
    .ended
  expect(nowhere).toMatchObject({
    code: 69,
    stderr: '',
    stdout: expect.stringMatching(/^ERROR {2}reachability /) as string,
  })
  const server = closeAfterTest(await RedisServer.start())
  const admin = new Redis(server.port)
  await admin.config('SET', 'maxmemory', '100mb')
  await admin.config('SET', 'maxmemory-policy', 'allkeys-lru')
  admin.disconnect()
  const bad = await place.start(['doctor', '--json', '--url', server.url]).ended
  expect(bad.code).toBe(78)
  expect(JSON.parse(bad.stdout)).toMatchObject({ backendKind: 'redis', ok: false })
})
