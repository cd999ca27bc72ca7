/** One primary of a Redis Cluster is paused. */

import { Cluster } from 'ioredis'
import { createCluster } from 'redis'
import { expect, onTestFinished, test } from 'vitest'
import type { RedisBackend } from '../../../src/backends/redis/backend.ts'
import { redis } from '../../../src/backends/redis/index.ts'
import type { Backend } from '../../../src/contract.ts'
import { Dispatcher } from '../../../src/core/dispatch/dispatcher.ts'
import { Log } from '../../../src/log/log.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { Timing } from '../../../src/runtime/timing.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { recordBackendEvents } from '../../harness/helpers/commands.ts'
import { resetIfDead } from '../../harness/helpers/reset-if-dead.ts'
import { ClusterGroup } from '../../harness/servers/redis-groups.ts'

/** Leaves it to the test to reset the connections. */
function createDispatcherWithoutResets(backend: RedisBackend): Dispatcher {
  const view: Backend = {
    kind: backend.kind,
    execute: (commands) => backend.execute(commands),
    getShard: (name) => backend.getShard(name),
    subscribe: (listener) => backend.subscribe(listener),
    list: (prefixes) => backend.list(prefixes),
    diagnose: () => backend.diagnose(),
    close: () => backend.close(),
  }
  const limits = { requestTimeoutMs: 5000, maxInFlight: 1000 }
  return new Dispatcher(view, new Timing(realRuntime, false), new Log(realRuntime), limits)
}

test('a paused primary of a cluster delays only the names in its slots', async () => {
  // With this limit, no replica takes over during the test.
  const group = await ClusterGroup.start({ downMs: 600_000 })
  const locks = connect(group.url)
  onTestFinished(() => locks.close().then(() => group.end()))
  const names = ['a', 'b', 'c', 'd', 'e', 'f', 'g', 'h']
  const run = (): Promise<string>[] =>
    names.map((name) =>
      locks.run(name, async () => 'ran').catch((error: { code: string }) => error.code),
    )
  expect(await Promise.all(run())).toEqual(names.map(() => 'ran'))
  const getKey = (name: string): string => `holdfast:{lock:${name}}`
  const healthyKeys = await group.freeze(getKey('a'), names.map(getKey))
  expect(healthyKeys.length).toBeGreaterThan(0)
  const outcomes: string[] = []
  const calls = run().map((call, index) =>
    call.then((outcome) => outcomes.push(`${getKey(names[index]!)} ${outcome}`)),
  )
  await Promise.all(calls)
  expect(outcomes.slice(0, healthyKeys.length).toSorted()).toEqual(
    healthyKeys.map((key) => `${key} ran`).toSorted(),
  )
  expect(
    outcomes.slice(healthyKeys.length).every((outcome) => outcome.endsWith(' UNAVAILABLE')),
  ).toBe(true)
})

test('a new client whose first command goes to a lost primary reloads the slots without a reset', async () => {
  const group = closeAfterTest(await ClusterGroup.start({ downMs: 600_000 }))
  await group.freeze('holdfast:{lock:a}', [])
  const backend = closeAfterTest(redis(new Cluster([...group.addresses], { lazyConnect: true })))
  const [result] = backend.execute([{ op: 'inspect', name: 'lock:a' }])
  // The dispatcher resends a command after this code.
  await expect(result).rejects.toMatchObject({ code: 'UNAVAILABLE' })
})

test('commands for a hung shard fail fast, and a reset does not disturb the other shards', async () => {
  const group = closeAfterTest(await ClusterGroup.start({ downMs: 600_000 }))
  const rootNodes = group.servers.map(({ url }) => ({ url }))
  const names = ['a', 'b', 'c', 'd', 'e', 'f', 'g', 'h']
  const [healthyKey] = await group.freeze(
    '{a}',
    names.map((name) => `{${name}}`),
  )
  const backends = [
    new Cluster([...group.addresses], { lazyConnect: true }),
    createCluster({ rootNodes }),
  ].map((client) => closeAfterTest(redis(client)))
  const check = async (backend: (typeof backends)[number]): Promise<void> => {
    const dispatcher = createDispatcherWithoutResets(backend)
    const inspect = (name: string): Promise<unknown> => dispatcher.send({ op: 'inspect', name })
    const healthyName = healthyKey!.slice(1, -1)
    const events = recordBackendEvents(backend)
    await inspect(healthyName)
    // It bypasses the dispatcher, so that only the reset can end it.
    const stalled = backend
      .execute([{ op: 'inspect', name: 'a' }])[0]!
      .catch((error: unknown) => error)
    let rejection = ''
    const tryBothShards = async (): Promise<string> => {
      inspect('a').catch((error: Error) => (rejection = error.message))
      await inspect(healthyName)
      return rejection
    }
    await expect.poll(tryBothShards, { timeout: 30_000 }).toMatch(/node \S+ is unresponsive/)
    const inFlight = backend.execute([{ op: 'inspect', name: healthyName }])[0]
    expect(resetIfDead(backend, 60_000, true)).toBe(true)
    expect(await inFlight).toBeNull()
    expect(await stalled).toMatchObject({ code: 'UNAVAILABLE' })
    expect(await inspect(healthyName)).toBeNull()
    // The hung shard may fail over, so its releases are replayed. A `resync` follows only if the
    // driver also loses a node, which a frozen process need not cause.
    expect(events).toContainEqual({ type: 'failover', isPartial: true })
    for (const event of events.filter(({ type }) => type !== 'resync'))
      expect(event).toEqual({ type: 'failover', isPartial: true })
  }
  await Promise.all(backends.map(check))
})
