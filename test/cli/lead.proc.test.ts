/** `holdfast lead`: one candidate runs its command, and the others wait. */
import { existsSync } from 'node:fs'
import { expect, test } from 'vitest'
import { connect } from '../../src/index.ts'
import { closeAfterTest } from '../helpers/cleanup.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import type { CliProcess } from './helpers/holdfast.ts'
import { CliSandbox, until } from './helpers/holdfast.ts'

/** Writes into the log that it leads, and after SIGTERM that it ends. */
const LEADS = `trap 'echo "$WHO ends" >> $DIR/log; exit 3' TERM
  echo "$WHO leads" >> $DIR/log; while :; do sleep 0.02; done`

function candidate(
  place: CliSandbox,
  owner: string,
  line: string,
  ...options: string[]
): CliProcess {
  const words = ['lead', '--url', place.url, 'job', ...options, '--', 'sh', '-c', line]
  return place.start(words, { env: { WHO: owner } })
}

const log = (place: CliSandbox): string => (existsSync(place.path('log')) ? place.read('log') : '')

test('TERM hands over: the command ends, the next one leads, and the code is that of the command', async () => {
  const place = new CliSandbox()
  const first = candidate(place, 'first', LEADS, '--label', '10.0.0.1')
  await until(() => log(place) === 'first leads\n', 'the first leader')
  const second = candidate(place, 'second', LEADS)
  await second.waitForStderr(/waiting for job: 1st of 1/)
  const { stdout } = await place.start(['show', 'job', '--url', place.url]).ended
  expect(stdout).toMatch(
    new RegExp(`^job: election\n  held by  \\S+ pid ${first.pid} \\(10\\.0\\.0\\.1\\)\n`),
  )
  first.kill('SIGTERM')
  expect(await first.ended).toMatchObject({ code: 3 })
  await until(() => log(place) === 'first leads\nfirst ends\nsecond leads\n', 'the second leader')
})

test('after TERM, the leader has released the election by the time it exits', async () => {
  const server = closeAfterTest(await RedisServer.start())
  const place = new CliSandbox(server.url)
  const leader = candidate(place, 'it', LEADS.replace('exit 3', 'exit 0'), '--ttl', '10m')
  await until(() => log(place) === 'it leads\n', 'a leader')
  leader.kill('SIGTERM')
  expect(await leader.ended).toMatchObject({ code: 0 })
  expect(log(place)).toBe('it leads\nit ends\n')
  expect(
    await closeAfterTest(connect(place.url)).inspect('job', { kind: 'election' }),
  ).toBeUndefined()
})

test('--max-hold ends the term and not the campaign', async () => {
  const place = new CliSandbox()
  const first = candidate(place, 'first', LEADS, '--max-hold', '1')
  await until(() => log(place).startsWith('first leads\n'), 'the first leader')
  candidate(place, 'second', LEADS)
  await until(() => log(place).includes('second leads'), 'the second leader')
  expect(log(place)).toBe('first leads\nfirst ends\nsecond leads\n')
  await first.waitForStderr(/--max-hold of 1.0 s; the command was terminated\n.*waiting for job/)
})

test('it campaigns again when its command has ended, and others may lead meanwhile; INT ends the campaign', async () => {
  const place = new CliSandbox()
  const start = (owner: string): CliProcess =>
    candidate(place, owner, 'echo "$WHO leads" >> $DIR/log', '-v')
  const all = [start('a'), start('b')]
  await until(
    () => (log(place).match(/a leads/g) ?? []).length >= 2 && log(place).includes('b leads'),
    'terms',
  )
  for (const each of all) {
    await each.waitForStderr(/"job": the term ended \(0\)/)
    each.kill('SIGINT')
    const { signal, code } = await each.ended
    expect(signal ?? code).toSatisfy((how) => how === 'SIGINT' || how === 0)
  }
})

test('a loss ends the term and not the campaign', async () => {
  const place = new CliSandbox()
  const leader = candidate(place, 'it', LEADS)
  await until(() => log(place) === 'it leads\n', 'a leader')
  const locks = connect(place.url)
  const view = await locks.inspect('job', { kind: 'election' })
  expect(
    await locks.forceRelease('job', view!.holders[0]!.fencingToken, { kind: 'election' }),
  ).toBe(true)
  await locks.close()
  // The lease is gone, so the command gets no time to end by itself.
  await until(() => log(place) === 'it leads\nit leads\n', 'the next term')
  await leader.waitForStderr(/the lease on "job" was force-released by an operator/)
})

test('a candidate that an operator removes stands again', async () => {
  const place = new CliSandbox()
  candidate(place, 'first', LEADS)
  await until(() => log(place) === 'first leads\n', 'a leader')
  const second = candidate(place, 'second', LEADS)
  await second.waitForStderr(/waiting for job: 1st of 1/)
  const locks = connect(place.url)
  const waiter = async (): Promise<bigint | undefined> =>
    (await locks.inspect('job', { kind: 'election' }))?.waiters[0]?.fencingToken
  const removed = (await waiter())!
  expect(await locks.forceRelease('job', removed, { kind: 'election' })).toBe(true)
  await second.waitForStderr(/an operator removed this candidate from "job"; campaigning again/)
  let again: bigint | undefined
  await until(async () => (again = await waiter()) !== undefined, 'its next place')
  expect(again).toBeGreaterThan(removed)
  await locks.close()
})
