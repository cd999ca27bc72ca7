/** The listeners of `Backend.watch`, by lock name. */
export class Watchers {
  readonly #watches = new Set<{ readonly name: string; readonly listener: () => void }>()

  get isEmpty(): boolean {
    return this.#watches.size === 0
  }

  /** Registers a listener, and returns a function that removes it. */
  add(name: string, listener: () => void): () => void {
    const watch = { name, listener }
    this.#watches.add(watch)
    return () => void this.#watches.delete(watch)
  }

  notify(name: string): void {
    for (const watch of this.#watches) if (watch.name === name) watch.listener()
  }

  notifyAll(): void {
    for (const { listener } of this.#watches) listener()
  }

  clear(): void {
    this.#watches.clear()
  }
}
