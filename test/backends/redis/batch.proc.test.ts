/** How commands are sent: which commands share a call of the script, and in which order. */
import { Redis } from 'ioredis'
import { expect, onTestFinished, test } from 'vitest'
import type { RedisConnectionFactory, RunScript } from '../../../src/backends/redis/connection.ts'
import { adaptClient, createScriptRunner } from '../../../src/backends/redis/connection.ts'
import { RedisBackend } from '../../../src/backends/redis/index.ts'
import { KeyBuilder } from '../../../src/backends/redis/keys.ts'
import type { ScriptSender } from '../../../src/backends/redis/batch.ts'
import { BatchSender } from '../../../src/backends/redis/batch.ts'
import type { Command, LockRequest } from '../../../src/contract.ts'
import { connect } from '../../../harness/connect.ts'
import { closeAfterFile, closeAfterTest } from '../../helpers/cleanup.ts'
import { RedisServer } from '../../../harness/servers/redis.ts'
import { bindCommands } from '../../helpers/commands.ts'
import type { Runtime } from '../../../src/runtime/runtime.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { staged, setClock, START_MS, watched } from './staged.ts'

const admin = closeAfterFile(new Redis(closeAfterFile(await RedisServer.start()).port))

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

function entry(name: string, id: string): LockRequest {
  return {
    name,
    ownerToken: id,
    weight: 1,
    capacity: 1,
    ttlMs: 60_000,
    waiterTtlMs: 60_000,
    blocking: true,
  }
}

test('each name has its own call, and a burst is pipelined in parts of 32', async () => {
  const keyCounts = new Set<number>()
  const pipelines: number[] = []
  let calls = 0
  const watchedClient = watched(adaptClient(admin), (_, keys) => {
    calls += 1
    keyCounts.add(keys.length)
  })
  const client: RedisConnectionFactory = {
    ...watchedClient,
    async open(...args) {
      const connection = await watchedClient.open(...args)
      const pipeline = (send: () => void): void => {
        const before = calls
        connection.pipeline!(send)
        pipelines.push(calls - before)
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
  const locks = closeAfterTest(
    connect(new RedisBackend(client), { runtime: createStoppedRuntime() }),
  )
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

test('a key with other text in it fails no other name of the same list', async () => {
  const backend = closeAfterTest(new RedisBackend(adaptClient(admin)))
  await admin.set('holdfast:{text}', 'é')
  const joins = ['one', 'text', 'two'].map(
    (name) => ({ op: 'acquire', request: entry(name, name) }) as const,
  )
  const outcomes = await Promise.allSettled(backend.execute<Command>(joins))
  expect(outcomes.map(({ status }) => status)).toEqual(['fulfilled', 'rejected', 'fulfilled'])
  await admin.flushall()
})

test('if the server has evicted the head of a crowd, later ones hold and wait as usual', async () => {
  const { acquire, renew } = bindCommands(closeAfterTest(new RedisBackend(adaptClient(admin))))
  for (const id of ['1', '2']) await acquire(entry('evicted', id))
  await admin.del('holdfast:{evicted}')
  expect(await acquire(entry('evicted', '3'))).toMatchObject({ status: 'held' })
  expect(await acquire(entry('evicted', '4'))).toMatchObject({ status: 'waiting', ahead: 1 })
  expect(await renew(entry('evicted', '3'), 60_000)).toMatchObject({ status: 'held' })
  await admin.flushall()
})

test('a name that is something else on the server is an error of its own, and is not written over', async () => {
  const backend = closeAfterTest(new RedisBackend(adaptClient(admin)))
  await admin.hset('holdfast:{other}', 'field', 'value')
  const [mine, other] = [entry('mine', 'id'), entry('other', 'id')]
  await bindCommands(backend).acquire(mine)
  for (const list of [
    [mine, other].map((claim) => ({ op: 'renew', ref: claim, ttlMs: 60_000 }) as const),
    [mine, other].map((each) => ({ op: 'acquire', request: each }) as const),
  ]) {
    const [first, second] = await Promise.allSettled(backend.execute<Command>(list))
    expect(first).toMatchObject({ status: 'fulfilled', value: { status: 'held' } })
    expect(second).toMatchObject({ status: 'rejected', reason: { code: 'STORE_CORRUPT' } })
  }
  expect(await admin.hget('holdfast:{other}', 'field')).toBe('value')
  await admin.flushall()
})

test.each(['holdfast:{other}', 'holdfast:{other}:requests'])(
  'a stranger overwrites %s, and the outcomes of other names are as before',
  async (key) => {
    const backend = closeAfterTest(new RedisBackend(adaptClient(admin)))
    const [mine, other] = [entry('mine', 'id'), entry('other', 'id')]
    for (const each of [mine, other, { ...entry('other', 'second'), blocking: true }])
      await bindCommands(backend).acquire(each)
    await admin.set(key, '')
    const renewals = [mine, other].map(
      (claim) => ({ op: 'renew', ref: claim, ttlMs: 60_000 }) as const,
    )
    const [first, second] = await Promise.allSettled(backend.execute<Command>(renewals))
    expect(first).toMatchObject({ status: 'fulfilled', value: { status: 'held' } })
    expect(second).toMatchObject({ status: 'rejected' })
    await admin.flushall()
  },
)

test('when the memory of the server is full, a release beside a renewal is carried out once', async () => {
  const backend = closeAfterTest(new RedisBackend(adaptClient(admin)))
  const { acquire } = bindCommands(backend)
  const [renewed, released] = [entry('renewed', 'holder'), entry('released', 'holder')]
  for (const each of [renewed, released]) {
    await acquire(each)
    await acquire({ ...each, ownerToken: 'waiter' })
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

function latch(): { readonly opened: Promise<void>; readonly open: () => void } {
  let open = (): void => {}
  const opened = new Promise<void>((resolve) => (open = resolve))
  return { opened, open }
}

/** Requests to the server, and a record of the names in each call. */
function observed(
  sender: Partial<ScriptSender>,
  before: (names: readonly string[]) => Promise<void> = async () => {},
) {
  const run = createScriptRunner(admin)
  const naming = new KeyBuilder()
  const calls: string[][] = []
  const sizes: number[] = []
  const requests = new BatchSender(
    Object.assign(sender, {
      pipeline: (send: () => void) => send(),
      run: async (...[script, keys, args]: Parameters<RunScript>) => {
        const names = keys.flatMap((key) => naming.parseName(key) ?? [])
        calls.push(names)
        sizes.push(args.filter((word) => word === 'acquire').length)
        await before(names)
        return run(script, keys, args)
      },
    }),
    staged,
    naming,
    '',
    realRuntime,
  )
  const join = (...names: string[]): Promise<unknown>[] =>
    requests.send(names.map((name) => ({ op: 'acquire', request: entry(name, 'id') })))
  return { calls, sizes, join }
}

test('there is one call for each name, so a slow shard delays only its own names', async () => {
  await setClock(admin, START_MS)
  const slow = latch()
  const { calls, join } = observed(
    {},
    async ([name]) => void (name === 'slow' && (await slow.opened)),
  )
  const [first, delayed, last] = join('a', 'slow', 'b', 'a') as [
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

test('while replicas are waited for, commands gather, and later ones do not overtake them', async () => {
  await setClock(admin, START_MS)
  const over = latch()
  const sender: { pendingReplicaWait?: Promise<void> | undefined } = {
    pendingReplicaWait: over.opened,
  }
  const { calls, join } = observed(sender)
  const answers = [...join('a'), ...join('b')]
  expect(calls).toEqual([])
  over.open()
  sender.pendingReplicaWait = undefined
  answers.push(...join('c'))
  await Promise.all(answers)
  expect(calls).toEqual([['a'], ['b'], ['c']])
  await admin.flushall()
})

test('many commands are several calls, because a server does nothing else meanwhile', async () => {
  await setClock(admin, START_MS)
  const { sizes, join } = observed({})
  await Promise.all(join(...Array.from({ length: 1100 }, () => 'many')))
  expect(sizes).toEqual([500, 500, 100])
  await admin.flushall()
})
