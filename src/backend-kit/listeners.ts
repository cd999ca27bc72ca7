import type { BackendEvent, TaskScheduler } from '../contract.ts'

/** The subscribers to a backend's events. */
export class Listeners {
  readonly #listeners = new Map<(event: BackendEvent) => void, TaskScheduler | undefined>()

  /** Runs a task through the first subscriber that has a scheduler, or immediately if none has. */
  readonly schedule: TaskScheduler = (task) => {
    for (const schedule of this.#listeners.values()) if (schedule) return schedule(task)
    return task()
  }

  /** Registers a listener, and returns a function that removes it. */
  add(listener: (event: BackendEvent) => void, schedule?: TaskScheduler): () => void {
    this.#listeners.set(listener, schedule)
    return () => void this.#listeners.delete(listener)
  }

  emit(event: BackendEvent): void {
    for (const listener of this.#listeners.keys()) listener(event)
  }

  clear(): void {
    this.#listeners.clear()
  }
}
