/** How commands are sent: which commands share a call of the script, and in which order. */

import { Redis } from 'ioredis'
import { expect, onTestFinished, test } from 'vitest'
import { RedisBackend } from '../../../src/backends/redis/backend.ts'
import type {
  RedisConnectionFactory,
  RunScript,
} from '../../../src/backends/redis/drivers/connection.ts'
import { adaptClient, createScriptRunner } from '../../../src/backends/redis/drivers/index.ts'
import { BatchSender, type ScriptSender } from '../../../src/backends/redis/queue/batch.ts'
import { KeyBuilder } from '../../../src/backends/redis/queue/keys.ts'
import type { Command, LockRequest } from '../../../src/contract.ts'
import { realRuntime, type Runtime } from '../../../src/runtime/runtime.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { bindCommands, createRequest } from '../../harness/helpers/commands.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import {
  INSTRUMENTED_SCRIPTS,
  setClock,
  START_MS,
  withScriptListener,
} from './instrumented-script.ts'

const server = await closeAfterFile(await RedisServer.start()).outgrowStart()
const admin = closeAfterFile(new Redis(server.port))

/**
 * A runtime in which no time passes. Otherwise the periodic data-loss check would add calls to the
 * counts, and a slow reply on a busy machine would shrink the window of commands in flight.
 */
function createStoppedRuntime(): Runtime {
  const [monotonicMs, wallMs] = [realRuntime.monotonicMs(), realRuntime.wallMs()]
  return {
    ...realRuntime,
    monotonicMs: () => monotonicMs,
    wallMs: () => wallMs,
    after: () => ({ cancel() {} }),
  }
}

function createPermit(name: string, ownerToken: string): LockRequest {
  return createRequest(name, { ownerToken, weight: 1, capacity: 1 })
}

test('each name has its own call, and a burst is pipelined in parts of 32', async () => {
  const keyCounts = new Set<number>()
  const pipelines: number[] = []
  let calls = 0
  const watchedClient = withScriptListener(adaptClient(admin), (_, keys) => {
    calls += 1
    keyCounts.add(keys.length)
  })
  const client: RedisConnectionFactory = {
    ...watchedClient,
    async open(...args) {
      const connection = await watchedClient.open(...args)
      const pipeline = (send: () => void): void => {
        const callsBefore = calls
        connection.pipeline!(send)
        pipelines.push(calls - callsBefore)
      }
      // Deliver the replies of a pipeline together. If they arrive in parts, each part frees slots
      // for a smaller pipeline.
      const replies: Promise<unknown>[] = []
      const run: RunScript = async (...call) => {
        const reply = connection.run(...call)
        replies.push(reply)
        // The rest of the pipeline is added synchronously.
        await Promise.resolve()
        await Promise.allSettled(replies)
        return reply
      }
      return { ...connection, pipeline, run }
    },
  }
  const runtime = createStoppedRuntime()
  const locks = closeAfterTest(connect(new RedisBackend(client, {}, { runtime }), { runtime }))
  await locks.run('first', () => {})
  keyCounts.clear()
  const acquire = (count: number) =>
    Promise.all(Array.from({ length: count }, (_, n) => locks.acquire(`name-${n}`)))
  for (const [count, expected] of [
    [20, [20]],
    [50, [32, 18]],
  ] as const) {
    const leases = await acquire(count)
    expect(pipelines.splice(0)).toEqual(expected)
    expect(new Set(leases.map(({ name }) => name)).size).toBe(count)
    expect(await Promise.all(leases.map((lease) => lease.release()))).toEqual(
      Array(count).fill('released'),
    )
    expect(pipelines.splice(0)).toEqual(expected)
  }
  expect([...keyCounts]).toEqual([4])
})

test('a corrupt key does not fail the other names of its batch', async () => {
  const backend = closeAfterTest(new RedisBackend(adaptClient(admin)))
  await admin.set('holdfast:{text}', 'é')
  const acquires = ['one', 'text', 'two'].map(
    (name) => ({ op: 'acquire', request: createPermit(name, name) }) as const,
  )
  const outcomes = await Promise.allSettled(backend.execute<Command>(acquires))
  expect(outcomes.map(({ status }) => status)).toEqual(['fulfilled', 'rejected', 'fulfilled'])
  await admin.flushall()
})

test('after the server evicts the head key of a queue, later requests hold and wait as usual', async () => {
  const { acquire, renew } = bindCommands(closeAfterTest(new RedisBackend(adaptClient(admin))))
  for (const ownerToken of ['1', '2']) await acquire(createPermit('evicted', ownerToken))
  await admin.del('holdfast:{evicted}')
  expect(await acquire(createPermit('evicted', '3'))).toMatchObject({ status: 'held' })
  expect(await acquire(createPermit('evicted', '4'))).toMatchObject({
    status: 'waiting',
    ahead: 1,
  })
  expect(await renew(createPermit('evicted', '3'), 60_000)).toMatchObject({ status: 'held' })
  await admin.flushall()
})

test('a key of the wrong type fails only its own name, and is not overwritten', async () => {
  const backend = closeAfterTest(new RedisBackend(adaptClient(admin)))
  await admin.hset('holdfast:{other}', 'field', 'value')
  const [intact, corrupt] = [createPermit('mine', 'id'), createPermit('other', 'id')]
  await bindCommands(backend).acquire(intact)
  for (const commands of [
    [intact, corrupt].map((ref) => ({ op: 'renew', ref, ttlMs: 60_000 }) as const),
    [intact, corrupt].map((request) => ({ op: 'acquire', request }) as const),
  ]) {
    const [first, second] = await Promise.allSettled(backend.execute<Command>(commands))
    expect(first).toMatchObject({ status: 'fulfilled', value: { status: 'held' } })
    expect(second).toMatchObject({ status: 'rejected', reason: { code: 'STORE_CORRUPT' } })
  }
  expect(await admin.hget('holdfast:{other}', 'field')).toBe('value')
  await admin.flushall()
})

test.each(['holdfast:{other}', 'holdfast:{other}:requests'])(
  'if another program overwrites %s, the results for other names do not change',
  async (key) => {
    const backend = closeAfterTest(new RedisBackend(adaptClient(admin)))
    const [intact, corrupt] = [createPermit('mine', 'id'), createPermit('other', 'id')]
    for (const request of [intact, corrupt, { ...createPermit('other', 'second'), blocking: true }])
      await bindCommands(backend).acquire(request)
    await admin.set(key, '')
    const renewals = [intact, corrupt].map((ref) => ({ op: 'renew', ref, ttlMs: 60_000 }) as const)
    const [first, second] = await Promise.allSettled(backend.execute<Command>(renewals))
    expect(first).toMatchObject({ status: 'fulfilled', value: { status: 'held' } })
    expect(second).toMatchObject({ status: 'rejected' })
    await admin.flushall()
  },
)

test('when the server is out of memory, a release in a batch with a renewal is applied once', async () => {
  const backend = closeAfterTest(new RedisBackend(adaptClient(admin)))
  const { acquire } = bindCommands(backend)
  const [renewed, released] = [
    createPermit('renewed', 'holder'),
    createPermit('released', 'holder'),
  ]
  for (const request of [renewed, released]) {
    await acquire(request)
    await acquire({ ...request, ownerToken: 'waiter' })
  }
  await admin.config('SET', 'maxmemory', '1')
  onTestFinished(async () => {
    await admin.config('SET', 'maxmemory', '0')
    await admin.flushall()
  })
  const outcomes = backend.execute<Command>([
    { op: 'renew', ref: renewed, ttlMs: 120_000 },
    { op: 'release', ref: released, retainMs: 0 },
  ])
  expect(await Promise.all(outcomes)).toMatchObject([{ status: 'held' }, true])
})

function createLatch(): { readonly opened: Promise<void>; readonly open: () => void } {
  let open = (): void => {}
  const opened = new Promise<void>((resolve) => (open = resolve))
  return { opened, open }
}

/**
 * Creates a `BatchSender` that records the names and the number of acquires in each script call.
 */
function createRecordingSender(
  sender: Partial<ScriptSender>,
  beforeRun: (names: readonly string[]) => Promise<void> = async () => {},
) {
  const run = createScriptRunner(admin)
  const keyBuilder = new KeyBuilder()
  const calls: string[][] = []
  const sizes: number[] = []
  const batchSender = new BatchSender(
    Object.assign(sender, {
      pipeline: (send: () => void) => send(),
      run: async (...[script, keys, args]: Parameters<RunScript>) => {
        const names = keys.flatMap((key) => keyBuilder.parseName(key) ?? [])
        calls.push(names)
        sizes.push(args.filter((arg) => arg.startsWith('acquire')).length)
        await beforeRun(names)
        return run(script, keys, args)
      },
    }),
    INSTRUMENTED_SCRIPTS,
    keyBuilder,
    '',
    realRuntime,
    (_, reply) => reply,
  )
  const acquire = (...names: string[]): Promise<unknown>[] =>
    batchSender.send(names.map((name) => ({ op: 'acquire', request: createPermit(name, 'id') })))
  return { calls, sizes, acquire }
}

test('there is one call for each name, so a slow shard delays only its own names', async () => {
  await setClock(admin, START_MS)
  const slow = createLatch()
  const { calls, acquire } = createRecordingSender(
    {},
    async ([name]) => void (name === 'slow' && (await slow.opened)),
  )
  const [first, delayed, last] = acquire('a', 'slow', 'b', 'a') as [
    Promise<unknown>,
    Promise<unknown>,
    Promise<unknown>,
  ]
  expect(calls).toEqual([['a'], ['slow'], ['b']])
  await Promise.all([first, last])
  slow.open()
  expect(await delayed).toEqual(['held', START_MS * 1000, 60_000_000])
  await admin.flushall()
})

test('commands are batched during a wait for replicas, and later ones do not overtake them', async () => {
  await setClock(admin, START_MS)
  const replicaWait = createLatch()
  const sender: { pendingReplicaWait?: Promise<void> | undefined } = {
    pendingReplicaWait: replicaWait.opened,
  }
  const { calls, acquire } = createRecordingSender(sender)
  const results = [...acquire('a'), ...acquire('b')]
  expect(calls).toEqual([])
  replicaWait.open()
  sender.pendingReplicaWait = undefined
  results.push(...acquire('c'))
  await Promise.all(results)
  expect(calls).toEqual([['a'], ['b'], ['c']])
  await admin.flushall()
})

test('a large batch is split into several calls, because a script blocks the server', async () => {
  await setClock(admin, START_MS)
  const { sizes, acquire } = createRecordingSender({})
  await Promise.all(acquire(...Array.from({ length: 1100 }, () => 'many')))
  expect(sizes).toEqual([500, 500, 100])
  await admin.flushall()
})

test('no hash slot is looked up for a server that is not a cluster', async () => {
  const client = adaptClient(admin)
  let lookupCount = 0
  const getSlotOwner = (): undefined => void (lookupCount += 1)
  const backend = new RedisBackend({
    ...client,
    open: async (...args) => ({ ...(await client.open(...args)), getSlotOwner }),
  })
  await closeAfterTest(connect(backend)).run('a', () => {})
  expect(lookupCount).toBe(0)
  await admin.flushall()
})
