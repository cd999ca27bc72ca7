import type { BackendEvent } from '../../contract.ts'

/** The subscribers to a backend's events. */
export class Listeners {
  readonly #listeners = new Set<(event: BackendEvent) => void>()

  /** Registers a listener, and returns a function that removes it. */
  add(listener: (event: BackendEvent) => void): () => void {
    this.#listeners.add(listener)
    return () => void this.#listeners.delete(listener)
  }

  emit(event: BackendEvent): void {
    for (const listener of this.#listeners) listener(event)
  }

  clear(): void {
    this.#listeners.clear()
  }
}
