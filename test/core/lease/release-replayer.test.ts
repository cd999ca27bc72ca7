/** A confirmed release stays released, although a failover restores an older copy of the server. */

import { describe, expect, test } from 'vitest'
import { Listeners } from '../../../src/backend-kit/listeners.ts'
import { MemoryBackend } from '../../../src/backends/memory/backend.ts'
import type { Backend, Command, CommandResult, ReleaseCommand } from '../../../src/contract.ts'
import { BackendError } from '../../../src/errors/errors.ts'
import { LockTable } from '../../../src/queue/lock-table.ts'
import { simulatedTime } from '../../../src/testing/simulated.ts'
import { connect } from '../../harness/connect.ts'
import { TIMED_OUT } from '../../harness/helpers/busy-errors.ts'
import { DAILY } from '../../harness/helpers/jobs.ts'
import { trackOutcome } from '../../harness/helpers/world.ts'

class RestorableServer extends MemoryBackend {
  protected override table = new LockTable()

  /** Returns a function that restores the current state. */
  snapshot(): () => void {
    const state = JSON.stringify(this.table.dump())
    return () => void (this.table = LockTable.load(JSON.parse(state)))
  }
}

/** A client under test, and another one that inspects the server. */
function setUp(flush?: () => Promise<void>) {
  const time = simulatedTime()
  const server = new RestorableServer(time.runtime())
  const listeners = new Listeners()
  const network = { isDown: false }
  const sent: Command[] = []
  const direct: Backend = {
    kind: 'replicated',
    policy: server.policy,
    execute: (commands) => server.execute(commands),
    subscribe: () => () => {},
    list: (prefixes) => server.list(prefixes),
    diagnose: () => server.diagnose(),
    async close() {},
  }
  const backend: Backend = {
    ...direct,
    ...(flush && { flush }),
    subscribe: (listener) => listeners.add(listener),
    execute<C extends Command>(commands: readonly C[]): readonly Promise<CommandResult<C>>[] {
      sent.push(...commands)
      if (!network.isDown) return server.execute(commands)
      return commands.map(() => Promise.reject(new BackendError('UNAVAILABLE', 'refused')))
    },
  }
  const peer = connect(direct, { runtime: time.runtime() })
  return {
    time,
    server,
    network,
    sent,
    peer,
    locks: connect(backend, { runtime: time.runtime(), ttl: '10m' }),
    releases: () => sent.filter((command): command is ReleaseCommand => command.op === 'release'),
    failOver(restore = (): void => {}): void {
      restore()
      sent.length = 0
      listeners.emit({ type: 'resync' })
      listeners.emit({ type: 'failover' })
    },
    reportLostShard: () => listeners.emit({ type: 'failover', isPartial: true }),
  }
}

test('a release is replayed by a client that has nothing else to do', async () => {
  const { time, server, locks, peer, failOver } = setUp()
  const lease = await locks.acquire('a')
  const restore = server.snapshot()
  await lease.release()
  // TCP keep-alive needs this long to detect a lost machine.
  await time.advance(20_000)
  failOver(restore)
  expect(await peer.admin.inspect('a')).toBeDefined()
  await time.advance(100)
  expect(await peer.admin.inspect('a')).toBeUndefined()
})

test('a cancellation is replayed', async () => {
  const { time, server, locks, peer, failOver } = setUp()
  await peer.acquire('a')
  const waiting = trackOutcome(locks.acquire('a', { wait: '1s' }))
  await time.advance(500)
  const restore = server.snapshot()
  await time.advance(600)
  expect(waiting.error).toMatchObject(TIMED_OUT)
  failOver(restore)
  expect((await peer.admin.inspect('a'))?.waiters).toHaveLength(1)
  await time.advance(100)
  expect((await peer.admin.inspect('a'))?.waiters).toEqual([])
})

test('a release by token is durable, and is replayed', async () => {
  const { time, server, locks, peer, failOver, releases } = setUp()
  const { token } = await peer.acquire('a', { detached: true, ttl: '1d' })
  const restore = server.snapshot()
  await locks.release('a', token)
  expect(releases()).toMatchObject([{ durable: true }])
  failOver(restore)
  await time.advance(100)
  expect(await peer.admin.inspect('a')).toBeUndefined()
})

test('a release that only a retry has confirmed is replayed', async () => {
  const { time, server, network, locks, peer, failOver } = setUp()
  const lease = await locks.acquire('a')
  const restore = server.snapshot()
  network.isDown = true
  expect(await lease.release()).toBe('unconfirmed')
  network.isDown = false
  await time.advance(100)
  failOver(restore)
  await time.advance(100)
  expect(await peer.admin.inspect('a')).toBeUndefined()
})

test('a retention ends when it would have without the failover', async () => {
  const { time, server, locks, peer, failOver } = setUp()
  await locks.acquire('a', { maxHold: '1s', margin: '6s' })
  const restore = server.snapshot()
  await time.advance(2000)
  failOver(restore)
  await time.advance(1000)
  const [holder] = (await peer.admin.inspect('a'))?.holders ?? []
  expect(holder).toMatchObject({ retained: true, remainingMs: expect.closeTo(4000, -1) })
})

test('a replay does not end a later hold of the same client', async () => {
  const { time, locks, failOver } = setUp()
  await locks.run('a', () => {})
  const lease = await locks.acquire('a')
  failOver()
  await time.advance(2000)
  expect(await lease.release()).toBe('released')
})

test("the removal of a job's records is replayed, and spares the records of a later run", async () => {
  const { time, server, locks, peer, failOver } = setUp()
  const job = peer.job('report', DAILY, () => {})
  // In another process, because one that has seen the success would write it back.
  await time.runUntilSettled(locks.job('report', DAILY, () => {}).run())
  const restore = server.snapshot()
  await locks.admin.removeJob('report')
  failOver(restore)
  await time.advance(100)
  expect(await time.runUntilSettled(job.run())).toMatchObject({ status: 'ran' })
  failOver()
  await time.advance(100)
  expect(await locks.admin.inspectJob('report')).toMatchObject({ lastSuccess: { attempt: 1 } })
  expect(await time.runUntilSettled(job.run())).toMatchObject({ status: 'done' })
})

test("a job's start stays in its log if a failover loses the outcome that had replaced it", async () => {
  const { time, server, locks, peer, failOver } = setUp()
  let restore = (): void => {}
  await time.runUntilSettled(locks.job('report', DAILY, () => (restore = server.snapshot())).run())
  await time.advance(10)
  failOver(restore)
  await time.advance(200)
  const rerun = peer.job('report', DAILY, ({ attempt }) => attempt).run()
  expect(await time.runUntilSettled(rerun)).toMatchObject({ status: 'ran', value: 2 })
})

test('a replay outlasts an outage, and a second failover', async () => {
  const { time, server, network, locks, peer, failOver } = setUp()
  const lease = await locks.acquire('a')
  const restore = server.snapshot()
  await lease.release()
  network.isDown = true
  failOver(restore)
  await time.advance(120_000)
  network.isDown = false
  await time.advance(300)
  expect(await peer.admin.inspect('a')).toBeUndefined()
  failOver(restore)
  await time.advance(100)
  expect(await peer.admin.inspect('a')).toBeUndefined()
})

test('the events of one reconnect cause one replay, behind the renewals', async () => {
  const { time, locks, sent, failOver } = setUp()
  await locks.run('a', () => {})
  await locks.acquire('b')
  for (let count = 0; count < 3; count += 1) {
    await time.advance(5)
    failOver()
  }
  await time.advance(500)
  expect(sent.map(({ op }) => op)).toEqual(['renew', 'release'])
})

test('only the last five seconds of releases are replayed, and none after a minute', async () => {
  const { time, locks, failOver, releases } = setUp()
  for (const name of ['old', 'a', 'b']) {
    await locks.run(name, () => {})
    await time.advance(3000)
  }
  failOver()
  await time.advance(60_000)
  expect(releases().map(({ ref }) => ref.name)).toEqual(['lock:b', 'lock:a'])
  failOver()
  await time.advance(1000)
  expect(releases()).toEqual([])
})

test('later releases on healthy shards do not displace one that a shard has lost', async () => {
  const { time, locks, sent, releases, reportLostShard } = setUp()
  for (const name of ['lost', 'a', 'b', 'c']) {
    await locks.run(name, () => {})
    await time.advance(6000)
  }
  sent.length = 0
  reportLostShard()
  await time.advance(100)
  expect(releases().map(({ ref }) => ref.name)).toContain('lock:lost')
})

test('a shard that stays down causes one replay in five seconds, and one after its last event', async () => {
  const { time, locks, sent, releases, reportLostShard } = setUp()
  await locks.run('a', () => {})
  sent.length = 0
  for (let count = 0; count < 40; count += 1) {
    reportLostShard()
    await time.advance(100)
  }
  expect(releases()).toHaveLength(1)
  await time.advance(20_000)
  expect(releases()).toHaveLength(2)
})

test('at most 10,000 releases are replayed', async () => {
  const { time, locks, failOver, releases } = setUp()
  for (let count = 0; count < 10_010; count += 1) await locks.run('a', () => {})
  failOver()
  await time.advance(1000)
  expect(releases()).toHaveLength(10_000)
})

describe('close()', () => {
  test('sends a replay that has not started yet', async () => {
    const { time, server, locks, peer, failOver } = setUp()
    const lease = await locks.acquire('a')
    const restore = server.snapshot()
    await lease.release()
    failOver(restore)
    await time.runUntilSettled(locks.close())
    expect(await peer.admin.inspect('a')).toBeUndefined()
  })

  test('waits for the replication of its releases, and repeats them after a failover', async () => {
    let isReplicated = false
    const { time, server, locks, peer, failOver } = setUp(async () => {
      if (!isReplicated) throw new BackendError('UNAVAILABLE', 'a failover is in progress')
    })
    await locks.acquire('a')
    const restore = server.snapshot()
    const closing = trackOutcome(locks.close())
    await time.advance(1000)
    expect(closing.settled).toBe(false)
    failOver(restore)
    isReplicated = true
    await time.advance(500)
    expect(closing.settled).toBe(true)
    expect(await peer.admin.inspect('a')).toBeUndefined()
  })

  test('waits for the replication of a replay that has not started yet', async () => {
    const replayCounts: number[] = []
    const { time, server, locks, failOver, releases } = setUp(
      async () => void replayCounts.push(releases().length),
    )
    const lease = await locks.acquire('a')
    const restore = server.snapshot()
    await lease.release()
    failOver(restore)
    await time.runUntilSettled(locks.close())
    expect(replayCounts).toEqual([1])
  })

  test('waits for one request timeout at most, and only after a recent release', async () => {
    for (const [idleMs, closeMs] of [
      [0, 5000],
      [6000, 0],
    ] as const) {
      const { time, locks } = setUp(() => new Promise(() => {}))
      await locks.run('a', () => {})
      await time.advance(idleMs)
      await time.runUntilSettled(locks.close())
      expect(time.now - idleMs).toBeCloseTo(closeMs, -2)
    }
  })
})
