/** Loads a backend on first use, so that a program only loads the drivers that it needs. */

import type {
  Backend,
  Command,
  Diagnostic,
  BackendEvent,
  CommandResult,
  ConnectionActivity,
  HolderNeeds,
  PartlyListedBackend,
  QueueSnapshot,
  TaskScheduler,
} from '../contract.ts'
import { closedError } from './errors.ts'
import { Listeners } from './listeners.ts'

export class LazyBackend implements PartlyListedBackend {
  readonly kind: string
  readonly policy: Backend['policy']
  readonly #load: () => Promise<Backend>
  readonly #urlDiagnostics: readonly Diagnostic[]
  readonly #listeners = new Listeners()
  /** Starts the watches that were requested before the backend was loaded. */
  readonly #pendingWatches = new Set<(backend: Backend) => void>()
  #loading: Promise<Backend> | undefined
  #loaded: PartlyListedBackend | undefined
  #isClosed = false

  /** @param urlDiagnostics - Findings about the URL, which `diagnose` adds to the backend's. */
  constructor(
    kind: string,
    load: () => Promise<Backend>,
    policy?: Backend['policy'],
    urlDiagnostics: readonly Diagnostic[] = [],
  ) {
    this.#urlDiagnostics = urlDiagnostics
    this.kind = kind
    this.policy = policy
    this.#load = load
  }

  get listingCaveat(): string | undefined {
    return this.#loaded?.listingCaveat
  }

  execute<C extends Command>(commands: readonly C[]): readonly Promise<CommandResult<C>>[] {
    if (this.#loaded) return this.#loaded.execute(commands)
    const results = this.#getBackend().then((backend) => backend.execute(commands))
    return commands.map(async (_, index) => (await results)[index]!)
  }

  subscribe(listener: (event: BackendEvent) => void, schedule?: TaskScheduler): () => void {
    return this.#listeners.add(listener, schedule)
  }

  /** Never calls `listener` if the loaded backend has no notifications. */
  watch(name: string, listener: () => void): () => void {
    let unwatch: (() => void) | undefined
    const start = (backend: Backend): void => void (unwatch = backend.watch?.(name, listener))
    if (this.#loaded) start(this.#loaded)
    else this.#pendingWatches.add(start)
    return () => {
      this.#pendingWatches.delete(start)
      unwatch?.()
    }
  }

  announce(name: string): void {
    this.#loaded?.announce?.(name)
  }

  async *list(
    prefixes: readonly string[],
    maxWaiters?: number,
  ): AsyncGenerator<readonly QueueSnapshot[]> {
    yield* (await this.#getBackend()).list(prefixes, maxWaiters)
  }

  resetConnections(isPartial: boolean): Error | void {
    return this.#loaded?.resetConnections?.(isPartial)
  }

  setHolderNeeds(needs: HolderNeeds): void {
    this.#loaded?.setHolderNeeds?.(needs)
  }

  getActivity(): ConnectionActivity | undefined {
    return this.#loaded?.getActivity?.()
  }

  getShard(name: string): string | undefined {
    return this.#loaded?.getShard?.(name)
  }

  async diagnose(): Promise<readonly Diagnostic[]> {
    return [...(await (await this.#getBackend()).diagnose()), ...this.#urlDiagnostics]
  }

  async checkWritable(): Promise<void> {
    await (await this.#getBackend()).checkWritable?.()
  }

  async flush(): Promise<void> {
    await this.#loaded?.flush?.()
  }

  async close(): Promise<void> {
    this.#isClosed = true
    const backend = await this.#loading?.catch(() => undefined)
    await backend?.close()
  }

  #getBackend(): Promise<Backend> {
    if (this.#isClosed) return Promise.reject(closedError(this.kind))
    this.#loading ??= this.#load().then(
      (backend) => {
        backend.subscribe((event) => this.#listeners.emit(event), this.#listeners.schedule)
        this.#loaded = backend
        for (const startWatch of this.#pendingWatches) startWatch(backend)
        this.#pendingWatches.clear()
        return backend
      },
      (error: unknown) => {
        // Let the next command retry. The failure may be transient, such as too many open files.
        this.#loading = undefined
        throw error
      },
    )
    return this.#loading
  }
}
