/** An in-memory store for tests. It can add latency, reject writes and lose replies. */
import type { CasBackendOptions } from '../../../src/backends/cas/backend.ts'
import { CasBackend } from '../../../src/backends/cas/backend.ts'
import { RequestBatcher } from '../../../src/backends/cas/batch.ts'
import type { Store } from '../../../src/backends/cas/index.ts'
import type { Backend, LockRequest, AcquireResult } from '../../../src/contract.ts'
import { MAX_CAPACITY } from '../../../src/contract.ts'
import type { SimulatedRuntime } from '../../../src/testing/simulated.ts'
import { SimulatedTime } from '../../../src/testing/simulated.ts'
import type { Runtime } from '../../../src/runtime/runtime.ts'

export interface Faults {
  /** The probability that a write is rejected as a conflict. */
  readonly refuses?: number
  /** The probability that the reply to a write is lost. */
  readonly loses?: number
  readonly latencyMs?: number
  readonly watches?: boolean
  readonly batches?: boolean
  /** Gives each client its own store clock, with at most this much skew. */
  readonly maxClockSkewMs?: number
}

/** The stored documents, which several clients may share. */
class Documents {
  readonly all: Map<string, { version: string; value: string; summary: string }> = new Map()
  readonly watchers: Set<(name: string, summary: string) => void> = new Set()
}

function memoryStore(
  documents: Documents,
  runtime: Runtime,
  clock: Runtime,
  faults: Faults = {},
): Store {
  const { refuses = 0, loses = 0, latencyMs = 0, watches = false, maxClockSkewMs = 0 } = faults
  const networkDelay = (): Promise<void> => {
    const ms = latencyMs * 2 * runtime.random()
    return ms === 0 ? Promise.resolve() : new Promise((resolve) => void runtime.after(ms, resolve))
  }
  const roundTrip = async <T>(act: () => T, lost = 0): Promise<T> => {
    await networkDelay()
    const answer = act()
    await networkDelay()
    if (runtime.random() < lost) throw new Error('the answer was lost')
    return answer
  }
  const aheadMs = maxClockSkewMs * runtime.random()
  const store: Store = {
    kind: 'memory-store',
    maxClockSkewMs,
    checksDeadline: true,
    read: (name) =>
      roundTrip(() => ({
        version: '',
        value: '',
        ...documents.all.get(name),
        nowMs: clock.wallMs() + aheadMs,
      })),
    compareAndSet: ({ name, expectedVersion, version, value, summary, deadlineAt = Infinity }) =>
      roundTrip(() => {
        const old = documents.all.get(name)
        if (runtime.random() < refuses || (old?.version ?? '') !== expectedVersion) return false
        if (clock.wallMs() + aheadMs > deadlineAt) return false
        documents.all.set(name, { version, value, summary })
        if (old?.summary !== summary) for (const notify of documents.watchers) notify(name, summary)
        return true
      }, loses),
    list: async (prefix, after) =>
      [...documents.all.keys()]
        .sort()
        .filter((name) => name.startsWith(prefix) && name > after)
        .slice(0, 2),
    close: async () => {},
  }
  if (!watches) return store
  return {
    ...store,
    watch(name, changed) {
      const notify = (of: string, summary: string): void =>
        void networkDelay().then(() => of === name && changed(summary))
      documents.watchers.add(notify)
      void networkDelay().then(() => changed())
      return () => documents.watchers.delete(notify)
    },
  }
}

function withBatches(store: Store, runtime: Runtime): Store {
  const batcher = new RequestBatcher(
    {
      ...store,
      maxInFlight: 2,
      readMany: (names) => Promise.all(names.map((name) => store.read(name))),
      compareAndSetMany: (requests) =>
        Promise.all(requests.map((each) => store.compareAndSet(each))),
    },
    runtime,
  )
  return {
    ...store,
    read: (name) => batcher.read(name),
    compareAndSet: (request) => batcher.compareAndSet(request),
  }
}

/** Several clients of one store, in simulated time. */
export class Scene {
  readonly time: SimulatedTime
  readonly documents = new Documents()
  /** The clock of the store. */
  readonly clock: SimulatedRuntime
  #ids = 0
  #works = 0
  #moving: Promise<void> | undefined

  constructor(seed = 1) {
    this.time = new SimulatedTime(seed)
    this.clock = this.time.runtime()
  }

  process(
    faults?: Faults,
    change: (store: Store) => Partial<Store> = () => ({}),
    options: CasBackendOptions = {},
  ): Backend {
    const runtime = this.time.runtime()
    const plain = memoryStore(this.documents, runtime, this.clock, faults)
    const store = faults?.batches ? withBatches(plain, runtime) : plain
    return new CasBackend({ ...store, ...change(store) }, { runtime, ...options })
  }

  entry(wanted: Partial<LockRequest> = {}): LockRequest {
    const id = `entry-${(this.#ids += 1)}`
    return {
      name: 'a',
      ownerToken: id,
      weight: MAX_CAPACITY,
      capacity: MAX_CAPACITY,
      ttlMs: 1000,
      waiterTtlMs: 1000,
      blocking: false,
      ...wanted,
    }
  }

  ask(backend: Backend, entry: LockRequest = this.entry()): Promise<AcquireResult> {
    return backend.execute([{ op: 'acquire', request: entry } as const])[0]!
  }

  /** Acquires, and advances simulated time until the result arrives. */
  join(backend: Backend, entry?: LockRequest): Promise<AcquireResult> {
    return this.during(this.ask(backend, entry))
  }

  leave(backend: Backend, entry: LockRequest): Promise<boolean> {
    return this.during(backend.execute([{ op: 'release', ref: entry, retainMs: 0 } as const])[0]!)
  }

  /**
   * Advances simulated time until `work` settles. Concurrent callers share one loop, so that time
   * cannot advance while one of them is still computing.
   */
  async during<T>(work: Promise<T>): Promise<T> {
    this.#works += 1
    const isOver = (): void => void (this.#works -= 1)
    work.then(isOver, isOver)
    this.#moving ??= this.#move()
    return Promise.race([work, this.#moving.then(() => work)])
  }

  async #move(): Promise<void> {
    for (;;) {
      await this.time.flush()
      if (this.#works === 0) return void (this.#moving = undefined)
      if (!(await this.time.step())) throw new Error('it does not settle')
    }
  }
}
