import type { BackendEvent } from '../../contract.ts'

/** The functions that a backend tells its hints. */
export class Listeners {
  readonly #all = new Set<(hint: BackendEvent) => void>()

  /** @returns a function that removes `hear` */
  add(hear: (hint: BackendEvent) => void): () => void {
    this.#all.add(hear)
    return () => void this.#all.delete(hear)
  }

  tell(hint: BackendEvent): void {
    for (const hear of this.#all) hear(hint)
  }

  clear(): void {
    this.#all.clear()
  }
}
