import { toPages } from '../backend-kit/to-pages.ts'

/** The most documents that one query reads. Locks share the server and the connections with it. */
const MAX_SCANNED_NAMES = 1000
/** The most names in a page. All their queues are read within one request timeout. */
const PAGE_SIZE = 100

export interface ScannedName {
  readonly name: string
  readonly isExpired: boolean
}

/** The two indexes of a store. A query has no other filter, so it reads only what it returns. */
export interface NameIndexes {
  /** Returns unexpired names from one snapshot, or `undefined` without that or an expiry index. */
  readUnexpired(limit: number): Promise<readonly string[] | undefined>
  /** Returns the names from `start` on, in binary order. */
  readFrom(start: string, limit: number): Promise<readonly ScannedName[]>
}

/**
 * Implements `Store.list` for a store that keeps the documents of unused names, which may be
 * millions. Usually few locks are in use, and one query finds them by their expiry. Otherwise the
 * listing paginates by name, because an expiry can change between two pages.
 */
export async function* listUnexpired(
  indexes: NameIndexes,
  prefix: string,
): AsyncGenerator<readonly string[]> {
  const unexpired = await indexes.readUnexpired(MAX_SCANNED_NAMES)
  if (unexpired && unexpired.length < MAX_SCANNED_NAMES)
    return yield* toPages(unexpired.filter((name) => name.startsWith(prefix)).sort(), PAGE_SIZE)
  for (let start: string | undefined = prefix; start !== undefined;) {
    const scanned = await indexes.readFrom(start, MAX_SCANNED_NAMES)
    const matches: ScannedName[] = scanned.filter(({ name }) => name.startsWith(prefix))
    const names = matches.filter(({ isExpired }) => !isExpired).map(({ name }) => name)
    yield* toPages(names, PAGE_SIZE)
    const last = matches[MAX_SCANNED_NAMES - 1]
    start = last && `${last.name}\0`
  }
}
