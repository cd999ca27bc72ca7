/** Runs the program that assigns shards on simulated time. leaders.proc.test.ts runs it on Redis. */

import assert from 'node:assert/strict'
import { EventEmitter, once } from 'node:events'
import { afterEach, expect, test } from 'vitest'
import { connect, type ConnectOptions } from '../../../src/index.ts'
import { type Backend, memoryBackend, simulatedTime } from '../../../src/testing/index.ts'
import { readRecipe } from './helpers/recipe.ts'
import { SIMULATED_ENV } from './helpers/replica.ts'
import { runModule } from './helpers/run-module.ts'

const SHARD_COUNT = 12
const TTL_MS = 30_000
/** How long `consume` keeps working after its signal has aborted. Less than the lease's margin. */
const DRAIN_MS = 1500
/** Enough to notice a change, drain a shard and acquire it elsewhere. */
const REBALANCE_MS = 5000

const RECIPE = readRecipe('sharding.ts')

/** The shards that were started while another call of `consume` was still running. */
const overlaps: number[] = []
afterEach(() => assert.deepEqual(overlaps.splice(0), [], 'a shard had two owners'))

class Group {
  readonly time = simulatedTime()
  readonly backend = memoryBackend({ clocks: this.time.runtime() })
  readonly workers: Worker[] = []
  /** How often any worker has started to consume a shard. */
  startCount = 0

  /** The number of shards of each worker, in the order in which the workers started. */
  get loads(): number[] {
    return this.workers.map(({ shards }) => shards.size)
  }

  /** Starts workers at the same time, and waits for the rebalance. */
  async add(count: number): Promise<Worker[]> {
    const added = Array.from({ length: count }, () => new Worker(this))
    this.workers.push(...added)
    await this.time.advance(REBALANCE_MS)
    return added
  }

  /** Returns how many shards are started by `change`. */
  async countMoves(change: () => Promise<unknown>): Promise<number> {
    const before = this.startCount
    await change()
    return this.startCount - before
  }
}

class Worker {
  /** The shards whose `consume` is running, and a function that makes it throw. */
  readonly shards = new Map<number, (error: Error) => void>()
  readonly errors: unknown[] = []
  hasExited = false
  isPartitioned = false
  readonly #group: Group
  readonly #runtime
  readonly #process = Object.assign(new EventEmitter(), { env: SIMULATED_ENV })

  constructor(group: Group) {
    this.#group = group
    this.#runtime = group.time.runtime()
    void runModule(RECIPE, {
      connect: (_url: string, options: ConnectOptions) =>
        connect(this.#createLink(), { ...options, runtime: this.#runtime }),
      consume: this.#consume.bind(this),
      sleep: this.#sleep.bind(this),
      process: this.#process,
      console: { error: (error: unknown) => this.errors.push(error) },
    }).then(() => (this.hasExited = true))
  }

  terminate(): void {
    this.#process.emit('SIGTERM')
  }

  kill(): void {
    this.isPartitioned = true
    this.#runtime.kill()
    this.shards.clear()
  }

  async #consume(shard: number, { signal }: { signal: AbortSignal }): Promise<void> {
    const group = this.#group
    if (group.workers.some(({ shards }) => shards.has(shard))) overlaps.push(shard)
    group.startCount += 1
    const failure = new Promise((_, reject) => this.shards.set(shard, reject))
    try {
      await Promise.race([once(signal, 'abort'), failure])
      await this.#sleep(DRAIN_MS)
      signal.throwIfAborted()
    } finally {
      this.shards.delete(shard)
    }
  }

  #sleep(ms: number): Promise<void> {
    return new Promise((resolve) => this.#runtime.after(ms, resolve))
  }

  /** The network between this worker and the server. A partition drops every message. */
  #createLink(): Backend {
    const { backend } = this.#group
    return {
      kind: backend.kind,
      execute: (commands) =>
        this.isPartitioned
          ? commands.map(() => new Promise<never>(() => {}))
          : backend.execute(commands),
      subscribe: (listener) => backend.subscribe((event) => this.isPartitioned || listener(event)),
      list: (prefixes, maxWaiters) => backend.list(prefixes, maxWaiters),
      diagnose: () => backend.diagnose(),
      close: async () => {},
    }
  }
}

function expectEven(workers: readonly Worker[]): void {
  const loads = workers.map(({ shards }) => shards.size)
  expect(loads.reduce((sum, load) => sum + load)).toBe(SHARD_COUNT)
  expect(Math.max(...loads) - Math.min(...loads)).toBeLessThanOrEqual(1)
}

test('three workers get four shards each, and keep them', async () => {
  const group = new Group()
  await group.add(3)
  expect(group.loads).toEqual([4, 4, 4])
  expect(await group.countMoves(() => group.time.advance(3 * TTL_MS))).toBe(0)
})

test('a new worker moves only its own share, also with more workers than shards', async () => {
  const group = new Group()
  while (group.workers.length < SHARD_COUNT + 2) {
    expect(await group.countMoves(() => group.add(1))).toBe(group.loads.at(-1))
    expectEven(group.workers)
  }
  expect(group.workers.flatMap(({ errors }) => errors)).toEqual([])
})

test.each([
  { how: 'terminate', withinMs: REBALANCE_MS },
  { how: 'kill', withinMs: TTL_MS + REBALANCE_MS },
] as const)('after $how, only the shards of that worker move', async ({ how, withinMs }) => {
  const group = new Group()
  const remaining = await group.add(7)
  for (const index of [3, 0, 4, 1, 0, 1]) {
    const worker = remaining.splice(index, 1)[0]!
    const load = worker.shards.size
    worker[how]()
    expect(await group.countMoves(() => group.time.advance(withinMs))).toBe(load)
    expect(worker).toMatchObject({ hasExited: how === 'terminate', errors: [] })
    expectEven(remaining)
  }
})

test('a worker that is cut off stops before its shards move, and rejoins later', async () => {
  const group = new Group()
  const [worker] = await group.add(3)
  worker!.isPartitioned = true
  await group.time.advance(TTL_MS + REBALANCE_MS)
  expect(group.loads).toEqual([0, 6, 6])
  worker!.isPartitioned = false
  await group.time.advance(TTL_MS)
  expect(group.loads).toEqual([4, 4, 4])
})

test.each([
  { outageMs: 8000, loadsAtEnd: [4, 4, 4], moves: 0 },
  { outageMs: 10 * TTL_MS, loadsAtEnd: [0, 0, 0] },
])('the workers outlast an outage of $outageMs ms', async ({ outageMs, loadsAtEnd, moves }) => {
  const group = new Group()
  const workers = await group.add(3)
  for (const worker of workers) worker.isPartitioned = true
  await group.time.advance(outageMs)
  expect(group.loads).toEqual(loadsAtEnd)
  for (const worker of workers) worker.isPartitioned = false
  const moveCount = await group.countMoves(() => group.time.advance(TTL_MS))
  expect(group.loads).toEqual([4, 4, 4])
  if (moves !== undefined) expect(moveCount).toBe(moves)
  expect(workers[0]!.errors[0]).toMatchObject({ code: 'UNAVAILABLE' })
})

test('a worker exits on SIGTERM during an outage', async () => {
  const group = new Group()
  const [worker] = await group.add(1)
  worker!.isPartitioned = true
  worker!.terminate()
  await group.time.advance(TTL_MS)
  expect(worker!.hasExited).toBe(true)
  expect(group.loads).toEqual([0])
})

test('a shard whose consumer throws is started again, and the error is logged', async () => {
  const group = new Group()
  const [worker] = await group.add(3)
  const [fail] = worker!.shards.values()
  const error = new Error('a bad message')
  fail!(error)
  expect(await group.countMoves(() => group.time.advance(REBALANCE_MS))).toBe(1)
  expect(group.loads).toEqual([4, 4, 4])
  expect(worker!.errors).toEqual([error])
})

test('no shard has two owners while workers come and go faster than they rebalance', async () => {
  const group = new Group()
  const { random } = group.time.runtime()
  const running = await group.add(4)
  for (let step = 0; step < 100; step += 1) {
    const worker = running.splice(Math.floor(random() * running.length), 1)[0]!
    if (random() < 0.2) worker.kill()
    else worker.terminate()
    await group.time.advance(random() * 2000)
    const replacement = new Worker(group)
    group.workers.push(replacement)
    running.push(replacement)
    await group.time.advance(random() * 2000)
  }
  await group.time.advance(TTL_MS + REBALANCE_MS)
  expectEven(running)
})
