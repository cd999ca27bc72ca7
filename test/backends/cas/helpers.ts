/** A store in this process, for tests. It can be slow, refuse writes, and lose answers. */
import type { RegisterOptions } from '../../../src/backends/cas/backend.ts'
import { RegisterBackend } from '../../../src/backends/cas/backend.ts'
import type { Store } from '../../../src/backends/cas/index.ts'
import type { Backend, Entry, Standing } from '../../../src/contract.ts'
import { FULL_CAPACITY } from '../../../src/contract.ts'
import type { SimulatedRuntime } from '../../../src/testing/simulated.ts'
import { SimulatedTime } from '../../../src/testing/simulated.ts'
import type { Runtime } from '../../../src/runtime/runtime.ts'

export interface Faults {
  /** How often a write is refused, as if somebody else had been faster. */
  readonly refuses?: number
  /** How often the answer to a write is lost. */
  readonly loses?: number
  readonly latencyMs?: number
  readonly watches?: boolean
  /** Each process reads another clock. They differ by so much at most. */
  readonly clocksDifferMs?: number
}

/** The documents. Several processes may share them. */
class Documents {
  readonly all: Map<string, { version: string; text: string; holders: string }> = new Map()
  readonly watchers: Set<(name: string, holders: string) => void> = new Set()
}

function memoryStore(documents: Documents, runtime: Runtime, clock: Runtime, faults: Faults = {}): Store {
  const { refuses = 0, loses = 0, latencyMs = 0, watches = false, clocksDifferMs = 0 } = faults
  const way = (): Promise<void> => {
    const ms = latencyMs * 2 * runtime.random()
    return ms === 0 ? Promise.resolve() : new Promise((resolve) => void runtime.after(ms, resolve))
  }
  const sent = async <T>(act: () => T, lost = 0): Promise<T> => {
    await way()
    const answer = act()
    await way()
    if (runtime.random() < lost) throw new Error('the answer was lost')
    return answer
  }
  const aheadMs = clocksDifferMs * runtime.random()
  const store: Store = {
    kind: 'memory-store',
    clocksDifferMs,
    checksDeadline: true,
    read: (name) =>
      sent(() => ({ version: '', text: '', ...documents.all.get(name), nowMs: clock.wallMs() + aheadMs })),
    write: ({ name, replaces, version, text, holders, deadlineAt = Infinity }) =>
      sent(() => {
        const old = documents.all.get(name)
        if (runtime.random() < refuses || (old?.version ?? '') !== replaces) return false
        if (clock.wallMs() + aheadMs > deadlineAt) return false
        documents.all.set(name, { version, text, holders })
        if (old?.holders !== holders) for (const tell of documents.watchers) tell(name, holders)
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
      const tell = (of: string, holders: string): void => void way().then(() => of === name && changed(holders))
      documents.watchers.add(tell)
      void way().then(() => changed())
      return () => documents.watchers.delete(tell)
    },
  }
}

/** Several processes on one store, in simulated time. */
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
    options: RegisterOptions = {},
  ): Backend {
    const runtime = this.time.runtime()
    const store = memoryStore(this.documents, runtime, this.clock, faults)
    return new RegisterBackend({ ...store, ...change(store) }, { runtime, ...options })
  }

  entry(wanted: Partial<Entry> = {}): Entry {
    const id = `entry-${(this.#ids += 1)}`
    return {
      name: 'a',
      id,
      weight: FULL_CAPACITY,
      capacity: FULL_CAPACITY,
      ttlMs: 1000,
      waitTtlMs: 1000,
      wait: false,
      ...wanted,
    }
  }

  ask(backend: Backend, entry: Entry = this.entry()): Promise<Standing> {
    return backend.execute([{ verb: 'join', entry } as const])[0]!
  }

  /** The same, while time goes on. */
  join(backend: Backend, entry?: Entry): Promise<Standing> {
    return this.during(this.ask(backend, entry))
  }

  leave(backend: Backend, entry: Entry): Promise<boolean> {
    return this.during(backend.execute([{ verb: 'leave', claim: entry, lingerMs: 0 } as const])[0]!)
  }

  /** Lets time pass until `work` settles. Only one caller moves the clock. Otherwise time would pass for one while another still computes. */
  async during<T>(work: Promise<T>): Promise<T> {
    this.#works += 1
    const isOver = (): void => void (this.#works -= 1)
    work.then(isOver, isOver)
    this.#moving ??= this.#move()
    return Promise.race([work, this.#moving.then(() => work)])
  }

  async #move(): Promise<void> {
    for (;;) {
      await this.time.settle()
      if (this.#works === 0) return void (this.#moving = undefined)
      if (!(await this.time.step())) throw new Error('it does not settle')
    }
  }
}
