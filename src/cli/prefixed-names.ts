/**
 * Finds the full name of a lock. An application's errors and logs omit the `prefix` of its client,
 * but the CLI sees whole names, so an operator who copies a name from there would not find the lock.
 */

import type { Locks } from '../locks.ts'
import { realRuntime } from '../runtime/runtime.ts'
import { quoteForShell } from '../util/shell.ts'
import { formatName } from './terminal.ts'

const MAX_MATCHES = 5
/** Limits the scan of a server with very many locks. */
const SEARCH_LIMIT_MS = 2000

/**
 * Checks whether a name that has no lock and no job could be in use under a prefix, or was
 * copied with the escapes of a table.
 *
 * @param isStartOfName - Whether `name` may be followed by more characters, as for `holdfast ls`.
 * @returns A sentence for the operator, or `undefined` if no name matches.
 */
export async function describePrefixedNames(
  locks: Locks,
  name: string,
  isStartOfName = false,
): Promise<string | undefined> {
  if (/⟨[\da-f]+⟩/.test(name))
    return 'If ⟨…⟩ stands for an invisible character, take the name from a pipe, as in "$(holdfast ls -q PREFIX)"'
  const deadline = realRuntime.monotonicMs() + SEARCH_LIMIT_MS
  const matches = new Set<string>()
  const search = async (listing: AsyncIterable<{ readonly name: string }>): Promise<boolean> => {
    for await (const { name: fullName } of listing) {
      if (hasPrefixBefore(fullName, name, isStartOfName)) matches.add(fullName)
      if (matches.size >= MAX_MATCHES || realRuntime.monotonicMs() > deadline) return false
    }
    return true
  }
  // A user may lack the permission to list, which only makes the search incomplete.
  const isComplete = await (async () =>
    (await search(locks.admin.list())) && search(locks.admin.listJobs()))().catch(() => false)
  const advice = 'If the application sets a prefix, pass the full name'
  if (matches.size === 0) return isComplete ? undefined : advice
  const fullNames = [...matches].sort().map((each) => quoteForShell(each) ?? 'one that ls shows')
  return `${advice}: ${[...new Set(fullNames)].join(' or ')}`
}

/** Ignores a match within a word or a number, such as `1` in `order:11`. */
function hasPrefixBefore(fullName: string, name: string, isStartOfName: boolean): boolean {
  const index = fullName.lastIndexOf(name)
  if (index <= 0 || !(isStartOfName || fullName.endsWith(name))) return false
  return /[^\p{L}\p{N}]/u.test(fullName.slice(index - 1, index + name.length))
}

/** Describes a name that has no holder. It is called free only if no prefixed name is in use. */
export function describeUnheldName(name: string, prefixHint: string | undefined): string {
  return prefixHint === undefined
    ? `${formatName(name)} is free`
    : `no lock has the exact name ${formatName(name)}. ${prefixHint}`
}
