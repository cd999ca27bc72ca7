/** An in-memory store for tests. It can add latency, reject writes and lose replies. */

import type { Backend, LockRequest, AcquireResult } from '../../../src/contract.ts'
import type { Runtime } from '../../../src/runtime/runtime.ts'
import { CasBackend, type CasBackendOptions } from '../../../src/store/backend.ts'
import { RequestBatcher } from '../../../src/store/batch.ts'
import type { Store } from '../../../src/store/index.ts'
import { type SimulatedRuntime, SimulatedTime } from '../../../src/testing/simulated.ts'
import { createRequest } from './commands.ts'

export interface StoreOptions {
  /** The probability that a write is rejected as a conflict. */
  readonly conflictRate?: number
  /** The probability that the reply to a write is lost. */
  readonly replyLossRate?: number
  readonly latencyMs?: number
  readonly hasWatch?: boolean
  readonly hasBatches?: boolean
  /** Gives each client its own store clock, with at most this much skew. */
  readonly maxClockSkewMs?: number
  /** Cuts the store's clock to whole seconds, like an HTTP Date header. That uses 1 s of the skew. */
  readonly hasCoarseClock?: boolean
  readonly minPollIntervalMs?: number
  readonly hasList?: boolean
}

/** The stored documents, which several clients may share. */
class Documents {
  readonly byName: Map<string, { version: string; value: string; summary: string }> = new Map()
  readonly watchers: Set<(name: string, summary: string) => void> = new Set()
}

function createMemoryStore(
  documents: Documents,
  runtime: Runtime,
  clock: Runtime,
  storeOptions: StoreOptions = {},
): Store {
  const {
    conflictRate = 0,
    replyLossRate = 0,
    latencyMs = 0,
    hasWatch = false,
    hasCoarseClock = false,
    maxClockSkewMs = hasCoarseClock ? 1000 : 0,
    minPollIntervalMs = 0,
    hasList = true,
  } = storeOptions
  const networkDelay = (): Promise<void> => {
    const ms = latencyMs * 2 * runtime.random()
    return ms === 0 ? Promise.resolve() : new Promise((resolve) => void runtime.after(ms, resolve))
  }
  const roundTrip = async <T>(operation: () => T, lossProbability = 0): Promise<T> => {
    await networkDelay()
    const reply = operation()
    await networkDelay()
    if (runtime.random() < lossProbability) throw new Error('the answer was lost')
    return reply
  }
  const aheadMs = (maxClockSkewMs - (hasCoarseClock ? 1000 : 0)) * runtime.random()
  const readClock = (): number => {
    const nowMs = clock.wallMs() + aheadMs
    return hasCoarseClock ? nowMs - (nowMs % 1000) : nowMs
  }
  const store: Store = {
    kind: 'memory-store',
    maxClockSkewMs,
    minPollIntervalMs,
    checksDeadline: !hasCoarseClock,
    read: (name) =>
      roundTrip(() => ({
        version: '',
        value: '',
        ...documents.byName.get(name),
        nowMs: readClock(),
      })),
    compareAndSet: ({ name, expectedVersion, version, value, summary, deadlineAt = Infinity }) =>
      roundTrip(() => {
        const previous = documents.byName.get(name)
        if (runtime.random() < conflictRate || (previous?.version ?? '') !== expectedVersion)
          return false
        if (readClock() > deadlineAt) return false
        documents.byName.set(name, { version, value, summary })
        if (previous?.summary !== summary)
          for (const notify of documents.watchers) notify(name, summary)
        return true
      }, replyLossRate),
    async *list(prefix) {
      const names = [...documents.byName.keys()].filter((name) => name.startsWith(prefix))
      while (names.length > 0) yield names.splice(-2)
    },
    close: async () => {},
  }
  if (!hasList) delete store.list
  if (!hasWatch) return store
  return {
    ...store,
    watch(name, onChange) {
      const notify = (changedName: string, summary: string): void =>
        void networkDelay().then(() => changedName === name && onChange(summary))
      documents.watchers.add(notify)
      void networkDelay().then(() => onChange())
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
        Promise.all(requests.map((request) => store.compareAndSet(request))),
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
export class StoreFixture {
  readonly time: SimulatedTime
  readonly documents = new Documents()
  /** The clock of the store. */
  readonly clock: SimulatedRuntime
  #requestCount = 0
  #pendingCount = 0
  #advancing: Promise<void> | undefined

  constructor(seed = 1) {
    this.time = new SimulatedTime(seed)
    this.clock = this.time.runtime()
  }

  /** Creates one client's view of the documents. */
  createStore(options?: StoreOptions, runtime: Runtime = this.time.runtime()): Store {
    return createMemoryStore(this.documents, runtime, this.clock, options)
  }

  createBackend(
    storeOptions?: StoreOptions,
    override: (store: Store) => Partial<Store> = () => ({}),
    options: CasBackendOptions = {},
  ): Backend {
    const runtime = this.time.runtime()
    const memoryStore = this.createStore(storeOptions, runtime)
    const store = storeOptions?.hasBatches ? withBatches(memoryStore, runtime) : memoryStore
    return new CasBackend({ ...store, ...override(store) }, { runtime, ...options })
  }

  createRequest(overrides: Partial<LockRequest> = {}): LockRequest {
    const ownerToken = `entry-${(this.#requestCount += 1)}`
    const defaults = { ownerToken, ttlMs: 1000, waiterTtlMs: 1000, blocking: false }
    return createRequest('a', { ...defaults, ...overrides })
  }

  sendAcquire(
    backend: Backend,
    request: LockRequest = this.createRequest(),
  ): Promise<AcquireResult> {
    return backend.execute([{ op: 'acquire', request } as const])[0]!
  }

  /** Acquires, and advances simulated time until the result arrives. */
  acquire(backend: Backend, request?: LockRequest): Promise<AcquireResult> {
    return this.runUntilSettled(this.sendAcquire(backend, request))
  }

  release(backend: Backend, request: LockRequest): Promise<boolean> {
    return this.runUntilSettled(
      backend.execute([{ op: 'release', ref: request, retainMs: 0 } as const])[0]!,
    )
  }

  /**
   * Advances simulated time until `work` settles. Concurrent callers share one loop, so that time
   * cannot advance while one of them is still computing.
   */
  async runUntilSettled<T>(work: Promise<T>): Promise<T> {
    this.#pendingCount += 1
    const onSettled = (): void => void (this.#pendingCount -= 1)
    work.then(onSettled, onSettled)
    this.#advancing ??= this.#advanceWhilePending()
    return Promise.race([work, this.#advancing.then(() => work)])
  }

  async #advanceWhilePending(): Promise<void> {
    for (;;) {
      await this.time.flush()
      if (this.#pendingCount === 0) return void (this.#advancing = undefined)
      if (!(await this.time.step())) throw new Error('the promise never settles')
    }
  }
}
