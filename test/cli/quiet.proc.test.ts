/** `--quiet` hides progress and normal outcomes. It reports each problem, and only once. */

import { once } from 'node:events'
import { type AddressInfo, connect as dial, createServer, type Socket } from 'node:net'
import { expect, onTestFinished, test } from 'vitest'
import { connect } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { CliSandbox, DAILY, isProcessRunning, until } from '../harness/helpers/cli.ts'
import { RedisServer } from '../harness/servers/redis.ts'

/** Matches a log that consists of one line. */
const oneLine = (text: string): unknown =>
  expect.stringMatching(new RegExp(`^holdfast: .*${text}.*\n$`))

test('a job reports a lost lease that it learns of only after its success', async () => {
  const server = closeAfterTest(await RedisServer.start())
  const sockets: Socket[] = []
  let isCut = false
  const link = createServer((near) => {
    if (isCut) return void near.destroy()
    const far = dial(server.port, '127.0.0.1')
    for (const socket of [near, far]) sockets.push(socket.on('error', () => {}))
    near.pipe(far).pipe(near)
  })
  await once(link.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => void link.close())
  const sandbox = new CliSandbox(`redis://127.0.0.1:${(link.address() as AddressInfo).port}`)
  const holder = await sandbox.startHolder('x', ...DAILY, '--ttl', '10m', '-q')
  isCut = true
  for (const socket of sockets) socket.destroy()
  await server.kill()
  await server.start()
  const rival = await new CliSandbox(server.url).sh('x', 'echo ran', ...DAILY).ended
  expect(rival.stdout).toBe('ran\n')
  sandbox.finishHolder()
  const pid = Number(sandbox.read('pid'))
  await until(() => !isProcessRunning(pid), 'the end of the command')
  isCut = false
  expect((await holder.ended).stderr).toEqual(oneLine('lost'))
})

test('a failed run is reported, and a success or a skip is not', async () => {
  const sandbox = new CliSandbox()
  const call = (line: string, ...options: string[]) =>
    sandbox.sh('x', line, ...DAILY, '-q', ...options).ended
  expect(await call('exit 3')).toMatchObject({ code: 3, stderr: oneLine('is not done') })
  expect(await call('true', '-v')).toMatchObject({ code: 0, stderr: '' })
  expect(await call('true', '-E', '9')).toMatchObject({ code: 9, stderr: '' })
})

test('a job that is terminated at its --max-hold is reported once', async () => {
  const holder = await new CliSandbox().startHolder('x', ...DAILY, '--max-hold', '1', '-q')
  expect(await holder.ended).toMatchObject({ code: 79, stderr: oneLine('was terminated') })
})

test('a command that is stopped by a release request is reported', async () => {
  const sandbox = new CliSandbox()
  const holder = await sandbox.startHolder('x', '-q')
  await closeAfterTest(connect(sandbox.url)).admin.requestRelease('x')
  expect((await holder.ended).stderr).toEqual(oneLine('requested the release'))
})

test('a leader reports a lost lease once, although it does not exit', async () => {
  const sandbox = new CliSandbox()
  const command = ['sh', '-c', 'touch $DIR/up; exec sleep 600']
  const leader = sandbox.start(['lead', 'x', '--url', sandbox.url, '-q', '--', ...command])
  await sandbox.waitForFile('up')
  const { admin } = closeAfterTest(connect(sandbox.url))
  const { fencingToken } = (await admin.inspect('x', { kind: 'election' }))!.holders[0]!
  const force = ['--force', '--fencing-token', String(fencingToken)]
  await sandbox.start(['release', 'x', '--url', sandbox.url, ...force]).ended
  await leader.waitForStderr(/was terminated\n/)
  expect(leader.stderr).toEqual(oneLine('was terminated'))
})

test('an outage is reported by the error, or while the wait has no end', async () => {
  const sandbox = new CliSandbox('redis://127.0.0.1:1')
  const candidate = sandbox.start(['lead', 'x', '--url', sandbox.url, '-q', '--', 'true'])
  expect(await sandbox.sh('x', 'true', '-q').ended).toMatchObject({
    code: 69,
    stderr: oneLine('ECONNREFUSED'),
  })
  // Without a terminal, the first report after 5 s can take almost a minute.
  await until(() => /waiting for x, .*ECONNREFUSED/.test(candidate.stderr), 'a report', 120_000)
})

test('an ordinary wait is silent, and a wait for the lease of the caller itself is not', async () => {
  const sandbox = new CliSandbox()
  const acquire = ['acquire', 'x', '--url', sandbox.url, '--ttl', '10m', '-q']
  const token = (await sandbox.start(acquire).ended).stdout.trim()
  expect(await sandbox.start([...acquire, '--wait', '3s']).ended).toMatchObject({
    code: 75,
    stderr: '',
  })
  await sandbox.start(acquire, { env: { HOLDFAST_TOKEN: token } }).waitForStderr(/not reentrant/)
})

test('ls -q says that the store does not exist, because a script takes no names for "idle"', async () => {
  const sandbox = new CliSandbox()
  expect(await sandbox.start(['ls', '-q', '--url', `${sandbox.url}-typo`]).ended).toMatchObject({
    stdout: '',
    stderr: oneLine('does not exist'),
  })
})
