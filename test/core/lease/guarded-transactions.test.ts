/** What `run` reports when its function uses guarded transactions, in simulated time. */

import { describe, expect, test } from 'vitest'
import type { InternalLease } from '../../../src/core/lease/lease-handle.ts'
import type { BaseLease } from '../../../src/core/lease/lease.ts'
import { sleepFor } from '../../../src/runtime/runtime.ts'
import {
  collectEvents,
  collectWarnings,
  createWorld,
  type ProcessOptions,
  trackOutcome,
} from '../../harness/helpers/world.ts'

const GRACE_MS = 5000

function setUp(options?: ProcessOptions) {
  const warnings = collectWarnings()
  const world = createWorld({ grace: GRACE_MS, ...options })
  const sleep = (ms: number): Promise<void> => sleepFor(world.runtime, ms)
  /** When each transaction has committed. */
  const commits: number[] = []
  /** Does what a guard does. It sends the commit at once, and the database replies after `ms`. */
  const transact = async (lease: BaseLease, ms: number): Promise<void> => {
    const end = (lease as InternalLease).beginTransaction()
    await sleep(ms)
    commits.push(world.time.now)
    end(true)
  }
  const loseLease = async (): Promise<void> => {
    const holder = (await world.peer.locks.admin.inspect('a'))?.holders[0]
    await world.peer.locks.admin.forceRelease('a', holder!.fencingToken)
    await sleep(1)
  }
  return { ...world, warnings, sleep, commits, transact, loseLease }
}

describe.each([[['a']], [['a', 'b']]])('with the names %j', (names) => {
  const getRun =
    ({ locks }: ReturnType<typeof setUp>) =>
    <T>(fn: (lease: BaseLease) => Promise<T>): Promise<T> =>
      names.length === 1 ? locks.run('a', fn) : locks.run(names, fn)

  test.each([100, 10 * GRACE_MS])(
    'a commit %i ms after the loss resolves, with an event and a warning',
    async (ms) => {
      const world = setUp()
      const losses = collectEvents('holdfast:lost')
      const running = getRun(world)(async (lease) => {
        await Promise.all([world.transact(lease, ms), world.loseLease()])
        return 'paid'
      })
      expect(await world.time.runUntilSettled(running)).toBe('paid')
      expect(losses).toHaveLength(1)
      expect(world.warnings).toEqual([expect.stringMatching(/LEASE_LOST: .*"a".* has committed/)])
    },
  )

  test('a lease that is lost cannot begin its first transaction', async () => {
    const world = setUp()
    const running = getRun(world)((lease) => world.loseLease().then(() => world.transact(lease, 1)))
    await expect(world.time.runUntilSettled(running)).rejects.toMatchObject({ code: 'LEASE_LOST' })
    expect(world.commits).toEqual([])
  })

  test('a refused transaction fails the run, even right after a commit', async () => {
    const world = setUp()
    const running = getRun(world)(async (lease) => {
      await Promise.all([world.transact(lease, 100), world.loseLease()])
      await world.transact(lease, 1).catch(() => {})
    })
    await expect(world.time.runUntilSettled(running)).rejects.toMatchObject({ code: 'LEASE_LOST' })
    expect(world.commits).toHaveLength(1)
  })

  test('a function that waits after its commit rejects, with its result', async () => {
    const world = setUp()
    const running = getRun(world)(async (lease) => {
      await Promise.all([world.transact(lease, 100), world.loseLease()])
      await world.sleep(0)
      return 'paid'
    })
    const error = await world.time.runUntilSettled(running).catch((thrown: unknown) => thrown)
    expect(error).toMatchObject({ code: 'LEASE_LOST', hasResult: true, result: 'paid' })
  })

  test('a commit that the function did not await excuses no loss', async () => {
    const world = setUp()
    const running = getRun(world)(async (lease) => {
      void world.transact(lease, 100)
      await world.loseLease()
    })
    await expect(world.time.runUntilSettled(running)).rejects.toMatchObject({ hasResult: true })
    expect(world.commits).toHaveLength(1)
  })

  test('no transaction begins after run has rejected', async () => {
    const world = setUp()
    let late: Promise<void> | undefined
    const run = trackOutcome(
      getRun(world)(async (lease) => {
        await world.transact(lease, 1)
        await world.loseLease()
        await world.sleep(2 * GRACE_MS)
        await (late = world.transact(lease, 1))
      }),
    )
    await world.time.advance(GRACE_MS + 100)
    expect(run.error).toMatchObject({ code: 'LEASE_LOST' })
    await world.time.advance(2 * GRACE_MS)
    await expect(late).rejects.toMatchObject({ code: 'LEASE_LOST' })
    expect(world.commits).toHaveLength(1)
  })

  test('a series of transactions ends with the one that is in flight at the loss', async () => {
    const world = setUp()
    const running = getRun(world)(async (lease) => {
      void world.sleep(4000).then(world.loseLease)
      for (;;) await world.transact(lease, 3000)
    })
    await expect(world.time.runUntilSettled(running)).rejects.toMatchObject({ code: 'LEASE_LOST' })
    expect(world.commits).toHaveLength(2)
  })

  test('the grace period applies again after a slow transaction', async () => {
    const world = setUp()
    const run = trackOutcome(
      getRun(world)(async (lease) => {
        await Promise.all([world.transact(lease, 60_000), world.loseLease()])
        await new Promise(() => {})
      }),
    )
    await world.time.advance(60_000 + GRACE_MS - 100)
    expect(run.settled).toBe(false)
    await world.time.advance(200)
    expect(run.error).toMatchObject({ code: 'LEASE_LOST' })
  })

  test('a function that throws beside an open transaction keeps its lock until that ends', async () => {
    const world = setUp()
    const run = trackOutcome(
      getRun(world)((lease) =>
        Promise.all([world.transact(lease, 60_000), Promise.reject(new Error('no paper'))]),
      ),
    )
    await world.time.advance(59_000)
    expect([run.settled, await world.isFree('a')]).toEqual([false, false])
    await world.time.advance(2000)
    expect([run.error, await world.isFree('a')]).toMatchObject([{ message: 'no paper' }, true])
  })

  test('a lease that was released begins no transaction', async () => {
    const world = setUp()
    const running = getRun(world)((lease) => world.transact(lease, 1).then(() => lease))
    const lease = await world.time.runUntilSettled(running)
    await expect(world.transact(lease, 1)).rejects.toMatchObject({ reason: 'released' })
    expect(world.warnings).toEqual([])
  })
})

test('a job whose signal has aborted is no success, although its transaction has committed', async () => {
  const { locks, time, transact, loseLease, commits } = setUp()
  const job = locks.job('a', { cron: '@daily' }, ({ lease }) =>
    Promise.all([transact(lease, 60_000), loseLease()]),
  )
  await expect(time.runUntilSettled(job.run())).rejects.toMatchObject({ code: 'LEASE_LOST' })
  expect(commits).toHaveLength(1)
  expect(await locks.admin.inspectJob('a')).toMatchObject({ lastSuccess: undefined })
})

test('a job that ends with a commit succeeds if its lock is removed while it records that', async () => {
  let onWrite: (() => Promise<void>) | undefined
  const { locks, time, transact, loseLease, warnings } = setUp({
    wrap: (backend) => ({
      ...backend,
      execute: (commands) =>
        commands.map(async (command) => {
          if (command.op === 'acquire') await onWrite?.()
          return backend.execute([command])[0]!
        }),
    }),
  })
  const losses = collectEvents('holdfast:lost')
  const job = locks.job('a', { cron: '@daily' }, async ({ lease }) => {
    await transact(lease, 100)
    onWrite = loseLease
  })
  expect(await time.runUntilSettled(job.run())).toMatchObject({ status: 'ran' })
  expect(losses).toHaveLength(1)
  expect(warnings).toEqual([expect.stringMatching(/LEASE_LOST.*transaction has committed/)])
})
