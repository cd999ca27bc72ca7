/** `holdfast lead`: one candidate runs its command, and the others wait. */

import { existsSync } from 'node:fs'
import { expect, test } from 'vitest'
import { connect } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { type CliProcess, CliSandbox, until } from '../harness/helpers/cli.ts'
import { sendCommand } from '../harness/servers/redis-groups.ts'
import { RedisServer } from '../harness/servers/redis.ts'

/** Writes into the log that it leads, and after SIGTERM that it ends. */
const LEADER_SCRIPT = `trap 'echo "$WHO ends" >> $DIR/log; exit 3' TERM
  echo "$WHO leads" >> $DIR/log; while :; do sleep 0.02; done`

function startCandidate(
  sandbox: CliSandbox,
  owner: string,
  line: string,
  ...options: string[]
): CliProcess {
  const args = ['lead', '--url', sandbox.url, 'job', ...options, '--', 'sh', '-c', line]
  return sandbox.start(args, { env: { WHO: owner } })
}

const readLog = (sandbox: CliSandbox): string =>
  existsSync(sandbox.path('log')) ? sandbox.read('log') : ''

test('TERM hands over: the command ends, the next one leads, and the code is that of the command', async () => {
  const sandbox = new CliSandbox()
  const first = startCandidate(sandbox, 'first', LEADER_SCRIPT, '--label', '10.0.0.1')
  await until(() => readLog(sandbox) === 'first leads\n', 'the first leader')
  const second = startCandidate(sandbox, 'second', LEADER_SCRIPT)
  await second.waitForStderr(/waiting for job: 1st of 1/)
  const { stdout } = await sandbox.start(['show', 'job', '--url', sandbox.url]).ended
  expect(stdout).toMatch(
    new RegExp(
      `^job: election\n  status   leading\n  held by  \\S+ pid ${first.pid} \\(10\\.0\\.0\\.1\\)\n`,
    ),
  )
  first.kill('SIGTERM')
  expect(await first.ended).toMatchObject({ code: 3 })
  await until(
    () => readLog(sandbox) === 'first leads\nfirst ends\nsecond leads\n',
    'the second leader',
  )
})

test('after TERM, the leader has released the election by the time it exits', async () => {
  const server = closeAfterTest(await RedisServer.start())
  const sandbox = new CliSandbox(server.url)
  const leader = startCandidate(
    sandbox,
    'it',
    LEADER_SCRIPT.replace('exit 3', 'exit 0'),
    '--ttl',
    '10m',
  )
  await until(() => readLog(sandbox) === 'it leads\n', 'a leader')
  leader.kill('SIGTERM')
  expect(await leader.ended).toMatchObject({ code: 0 })
  expect(readLog(sandbox)).toBe('it leads\nit ends\n')
  expect(
    await closeAfterTest(connect(sandbox.url)).admin.inspect('job', { kind: 'election' }),
  ).toBeUndefined()
})

test('--max-hold ends the term and not the campaign', async () => {
  const sandbox = new CliSandbox()
  const first = startCandidate(sandbox, 'first', LEADER_SCRIPT, '--max-hold', '1')
  await until(() => readLog(sandbox).startsWith('first leads\n'), 'the first leader')
  startCandidate(sandbox, 'second', LEADER_SCRIPT)
  await until(() => readLog(sandbox).includes('second leads'), 'the second leader')
  expect(readLog(sandbox)).toBe('first leads\nfirst ends\nsecond leads\n')
  await first.waitForStderr(/--max-hold of 1.0 s; the command was terminated\n.*waiting for job/)
})

test('it campaigns again when its command has ended, and others may lead meanwhile; INT ends the campaign', async () => {
  const sandbox = new CliSandbox()
  const start = (owner: string): CliProcess =>
    startCandidate(sandbox, owner, 'echo "$WHO leads" >> $DIR/log', '-v')
  const candidates = [start('a'), start('b')]
  await until(
    () =>
      (readLog(sandbox).match(/a leads/g) ?? []).length >= 2 &&
      readLog(sandbox).includes('b leads'),
    'terms',
  )
  for (const candidate of candidates) {
    await candidate.waitForStderr(/"job": the term ended \(0\)/)
    candidate.kill('SIGINT')
    const { signal, code } = await candidate.ended
    expect(signal ?? code).toSatisfy((exit) => exit === 'SIGINT' || exit === 0)
  }
})

test('a loss ends the term and not the campaign', async () => {
  const sandbox = new CliSandbox()
  const leader = startCandidate(sandbox, 'it', LEADER_SCRIPT)
  await until(() => readLog(sandbox) === 'it leads\n', 'a leader')
  const locks = connect(sandbox.url)
  const status = await locks.admin.inspect('job', { kind: 'election' })
  expect(
    await locks.admin.forceRelease('job', status!.holders[0]!.fencingToken, { kind: 'election' }),
  ).toBe(true)
  await locks.close()
  // The lease is gone, so the command gets no time to end by itself.
  await until(() => readLog(sandbox) === 'it leads\nit leads\n', 'the next term')
  await leader.waitForStderr(/the lease on "job" was force-released by an operator/)
})

test('a force-released candidate campaigns again', async () => {
  const sandbox = new CliSandbox()
  startCandidate(sandbox, 'first', LEADER_SCRIPT)
  await until(() => readLog(sandbox) === 'first leads\n', 'a leader')
  const second = startCandidate(sandbox, 'second', LEADER_SCRIPT)
  await second.waitForStderr(/waiting for job: 1st of 1/)
  const locks = connect(sandbox.url)
  const getWaiterToken = async (): Promise<bigint | undefined> =>
    (await locks.admin.inspect('job', { kind: 'election' }))?.waiters[0]?.fencingToken
  const removedToken = (await getWaiterToken())!
  expect(await locks.admin.forceRelease('job', removedToken, { kind: 'election' })).toBe(true)
  await second.waitForStderr(/an operator removed this candidate from "job"; campaigning again/)
  let requeuedToken: bigint | undefined
  await until(
    async () => (requeuedToken = await getWaiterToken()) !== undefined,
    'its next request',
  )
  expect(requeuedToken).toBeGreaterThan(removedToken)
  await locks.close()
})

test('a leader and a follower outlast denied commands, which end a new candidate', async () => {
  const server = closeAfterTest(await RedisServer.start())
  const sandbox = new CliSandbox(server.url)
  const leader = startCandidate(sandbox, 'first', LEADER_SCRIPT, '--ttl', '5s')
  await until(() => readLog(sandbox) === 'first leads\n', 'a leader')
  const follower = startCandidate(sandbox, 'second', LEADER_SCRIPT)
  await follower.waitForStderr(/waiting for job: 1st of 1/)

  await sendCommand(server.port, 'ACL', 'SETUSER', 'default', '-@scripting')
  expect(await startCandidate(sandbox, 'third', LEADER_SCRIPT).ended).toMatchObject({ code: 77 })
  for (const candidate of [leader, follower])
    await candidate.waitForStderr(/campaigning again after an error: .*NOPERM/)
  const logDuringDenial = readLog(sandbox)
  await sendCommand(server.port, 'ACL', 'SETUSER', 'default', '+@all')
  await until(() => readLog(sandbox).slice(logDuringDenial.length).includes('leads'), 'a leader')
})
