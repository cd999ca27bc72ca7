/**
 * How long calls outlast an outage. `backends/all/restart.proc.test.ts` has each method on real
 * servers.
 */

import { expect, test } from 'vitest'
import type { Backend, Command } from '../../../src/contract.ts'
import { BackendError, StaleFencingTokenError } from '../../../src/errors/errors.ts'
import type { Locks } from '../../../src/index.ts'
import { getDependencies } from '../../../src/locks.ts'
import { createWorld } from '../../harness/helpers/world.ts'

const REFUSED = new BackendError('UNAVAILABLE', 'connect ECONNREFUSED')
const DETACHED = { detached: true, ttl: '1h' } as const
const YEARLY = { cron: '@yearly' }

function setUp() {
  const server = {
    state: 'up' as 'up' | 'refusing' | 'silent',
    /** The server executes the command with this number, and restarts before it replies. */
    restartsAtCommand: Infinity,
    commandCount: 0,
    received: [] as Command[],
  }
  const restart = (ms = 1500): void => {
    server.state = 'refusing'
    clock.after(ms, () => (server.state = 'up'))
  }
  const wrap = (backend: Backend): Backend => {
    const execute = async <C extends Command>(command: C) => {
      server.received.push(command)
      if (server.state === 'silent') return new Promise<never>(() => {})
      if (server.state === 'refusing') throw REFUSED
      const result = backend.execute([command])[0]!
      if (server.commandCount++ !== server.restartsAtCommand) return result
      restart()
      throw REFUSED
    }
    return {
      kind: 'restarting',
      policy: backend.policy,
      execute: (commands) => commands.map(execute),
      async *list(prefixes) {
        for (const queue of (await Array.fromAsync(backend.list(prefixes))).flat()) {
          if (server.state !== 'up') throw REFUSED
          yield [queue]
        }
      },
      resetConnections() {},
      subscribe: (listener) => backend.subscribe(listener),
      diagnose: async () => [],
      close: () => backend.close(),
    }
  }
  const { time, locks, peer } = createWorld({ wrap })
  const clock = time.runtime()
  /** Returns the code with which a call fails, and how long that takes. */
  const timeFailure = (call: Promise<unknown>) => {
    const startedAt = clock.monotonicMs()
    return time.runUntilSettled(
      call.catch(({ code }: BackendError) => [code, Math.round(clock.monotonicMs() - startedAt)]),
    )
  }
  const loseReplyOf = (offset: number): void =>
    void (server.restartsAtCommand = server.commandCount + offset)
  return { time, clock, locks, peer, server, restart, timeFailure, loseReplyOf }
}

const createJob = (locks: Locks) => locks.job('a', YEARLY, () => {})

test.for(['refusing', 'silent'] as const)('a %s server gets 5 s', async (state) => {
  const { locks, server, timeFailure } = setUp()
  const { token } = await locks.acquire('a', DETACHED)
  server.state = state
  for (const call of [
    () => locks.release('a', token),
    () => locks.admin.list().next(),
    () => createJob(locks).run(),
  ])
    expect(await timeFailure(call())).toEqual(['UNAVAILABLE', 5000])
})

test('a server that first refuses and then hangs does not get 5 s twice', async () => {
  const { clock, locks, server, timeFailure } = setUp()
  await locks.acquire('a', DETACHED)
  for (const [call, ms] of [
    [() => locks.admin.inspect('a'), 5000],
    [() => locks.admin.list().next(), 5000],
    [() => locks.admin.requestRelease('a', { wait: '3s' }), 3000],
  ] as const) {
    server.state = 'refusing'
    clock.after(1000, () => (server.state = 'silent'))
    expect(await timeFailure(call())).toEqual(['UNAVAILABLE', ms])
  }
})

test('a call outlasts an outage of almost 5 s', async () => {
  const { time, locks, restart } = setUp()
  const { token } = await locks.acquire('a', DETACHED)
  restart(4990)
  expect(await time.runUntilSettled(locks.release('a', token))).toBe(true)
})

test('an explicit wait, job.stop() and close() end the retries', async () => {
  const { clock, locks, server, timeFailure } = setUp()
  const { token } = await locks.acquire('b', DETACHED)
  const job = createJob(locks)
  server.state = 'refusing'
  expect(await timeFailure(job.run({ wait: '1s' }))).toEqual(['UNAVAILABLE', 1000])
  expect(await timeFailure(locks.admin.requestRelease('b', { wait: '1s' }))).toEqual([
    'UNAVAILABLE',
    1000,
  ])
  clock.after(2000, () => void job.stop())
  expect(await timeFailure(job.run())).toEqual(['UNAVAILABLE', 2000])
  clock.after(2000, () => void locks.close())
  expect(await timeFailure(locks.release('b', token))).toEqual(['CLOSED', 2000])
})

test.for([0, 1, 2, 3])(
  'job.stop() ends the retries of command %i of a run with wait',
  async (n) => {
    const { clock, locks, timeFailure, loseReplyOf } = setUp()
    const job = createJob(locks)
    loseReplyOf(n)
    clock.after(500, () => void job.stop())
    expect(await timeFailure(job.run({ wait: '8s' }))).toEqual(['UNAVAILABLE', 500])
  },
)

test('after the retrier is stopped, as by job trigger --wait, a call reports the outage', async () => {
  const { clock, locks, server, timeFailure } = setUp()
  server.state = 'refusing'
  clock.after(1000, () => getDependencies(locks).client.retrier.stop())
  expect(await timeFailure(locks.admin.triggerJob('a'))).toEqual(['UNAVAILABLE', 1000])
})

test.for(['refusing', 'silent'] as const)(
  'on a %s server, renew rejects as soon as its lease is lost',
  async (state) => {
    const { locks, server, timeFailure } = setUp()
    const lease = await locks.acquire('a', { ttl: '2s' })
    const { remainingMs } = lease
    server.state = state
    expect(await timeFailure(lease.renew())).toEqual(['LEASE_LOST', remainingMs])
  },
)

test('a release whose first copy has worked says that the lease has ended, and never false', async () => {
  const { time, locks, loseReplyOf } = setUp()
  const unknown = {
    code: 'UNAVAILABLE',
    message: expect.stringMatching(/has ended.*may have expired/),
  }
  const { token } = await locks.acquire('a', DETACHED)
  loseReplyOf(0)
  await expect(time.runUntilSettled(locks.release('a', token))).rejects.toMatchObject(unknown)
  const { fencingToken } = await locks.acquire('a', DETACHED)
  loseReplyOf(0)
  await expect(
    time.runUntilSettled(locks.admin.forceRelease('a', fencingToken)),
  ).rejects.toMatchObject(unknown)
})

test('a job and its trigger each run once, whichever reply a restart loses', async () => {
  for (let offset = 0, hasRestarted = true; hasRestarted; offset += 1) {
    const { time, locks, server, loseReplyOf } = setUp()
    const job = createJob(locks)
    const { admin } = locks
    const run = async (): Promise<string> => (await job.run()).status
    const outcomes: unknown[] = []
    loseReplyOf(offset)
    for (const step of [
      run,
      () => admin.pauseJob('a'),
      () => admin.resumeJob('a'),
      () => admin.triggerJob('a'),
      run,
      run,
    ]) {
      outcomes.push(await time.runUntilSettled<unknown>(step()))
      await time.advance(3000)
    }
    expect(outcomes, `command ${offset}`).toEqual(['ran', true, true, undefined, 'ran', 'done'])
    hasRestarted = server.commandCount > offset
  }
})

test('a trigger succeeds if a replica has served it before the retry', async () => {
  const { time, locks, peer, loseReplyOf } = setUp()
  const job = createJob(peer.locks)
  await time.runUntilSettled(job.run())
  loseReplyOf(1)
  const trigger = locks.admin.triggerJob('a')
  await time.advance(100)
  expect(await time.runUntilSettled(job.run())).toMatchObject({ status: 'ran' })
  await time.runUntilSettled(trigger)
  expect(await time.runUntilSettled(job.run())).toMatchObject({ status: 'done' })
})

test('a leader that a resource rejects during an outage resigns at once', async () => {
  const { time, locks, restart } = setUp()
  const candidate = locks.election('a').campaign({
    onStartedLeading({ fencingToken }) {
      restart()
      throw new StaleFencingTokenError('a', fencingToken, fencingToken + 1n)
    },
  })
  await time.advance(100)
  expect(candidate.isLeader).toBe(false)
  await time.runUntilSettled(candidate.stop())
})

test('a listing that a restart interrupts yields each lock once', async () => {
  const { time, locks, restart } = setUp()
  for (const name of ['a', 'b', 'c']) await locks.acquire(name, DETACHED)
  const names = Array.fromAsync(locks.admin.list(), ({ name }) => (restart(), name))
  expect(await time.runUntilSettled(names)).toEqual(['a', 'b', 'c'])
})
