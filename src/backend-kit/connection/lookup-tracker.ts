import { type LookupFunction, systemLookup } from '../../runtime/dns.ts'
import { isWorkerd } from '../../runtime/is-workerd.ts'

/**
 * Tracks the DNS lookups of one connection set-up, so that a timeout does not blame a server that
 * has not been contacted yet.
 */
export class LookupTracker {
  readonly #pending = new Set<{ readonly host: string }>()

  /** The host of the oldest lookup in progress. */
  get pendingHost(): string | undefined {
    return [...this.#pending][0]?.host
  }

  /** Tracks a lookup that holdfast has started. */
  track<T>(host: string, lookup: Promise<T>): Promise<T> {
    return lookup.finally(this.#start(host))
  }

  /** Tracks the calls of a function that, like `dns.lookup`, takes a callback last. */
  wrap<Lookup extends (host: string, ...rest: never[]) => void>(lookup: Lookup): Lookup {
    const trackedLookup = (host: string, ...rest: unknown[]): void => {
      const callback = rest.pop() as (...result: unknown[]) => void
      const finish = this.#start(host)
      rest.push((...result: unknown[]) => {
        finish()
        callback(...result)
      })
      lookup(host, ...(rest as never[]))
    }
    return trackedLookup as unknown as Lookup
  }

  /** Returns the default socket options for a driver that resolves names by itself. */
  getSocketOptions(): { readonly lookup?: LookupFunction } {
    // The `dns` module of workerd knows no private names, which its sockets do.
    return isWorkerd() ? {} : { lookup: this.wrap(systemLookup) }
  }

  /** Returns the function that ends the lookup. */
  #start(host: string): () => void {
    const entry = { host }
    this.#pending.add(entry)
    return () => void this.#pending.delete(entry)
  }
}
