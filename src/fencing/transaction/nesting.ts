/**
 * Refuses a guarded transaction inside another one of the same lock on the same database. It would
 * wait for the row lock of the enclosing transaction, which waits for it.
 */

import { AsyncLocalStorage } from 'node:async_hooks'
import { ArgumentTypeError } from '../../errors/errors.ts'

/** A guarded transaction, as those that are nested in its function see it. */
export interface TransactionScope {
  readonly fullNames: readonly string[]
  /** Equal for guards whose tables have the same name. */
  readonly schema: string
  /** See `Adapter.source`. */
  readonly source: object
  /** Asks the server which database this is. Set while the function runs. */
  identify: (() => Promise<string>) | undefined
}

/** Shared by all guards, whose transactions can enclose each other. */
const enclosingScopes = new AsyncLocalStorage<readonly TransactionScope[]>()

/** Returns the transactions whose functions have led to this call, and are still running. */
export function getEnclosingScopes(): readonly TransactionScope[] {
  return enclosingScopes.getStore()?.filter(({ identify }) => identify) ?? []
}

export function runInScopes<T>(scopes: readonly TransactionScope[], fn: () => T): T {
  return enclosingScopes.run(scopes, fn)
}

/** Needs no connection, so it also works if the enclosing transaction has the pool's last one. */
export function assertNotNestedInSource(
  scope: TransactionScope,
  enclosing: readonly TransactionScope[],
): void {
  for (const outer of enclosing) {
    const name = findSharedName(scope, outer)
    if (name !== undefined && outer.source === scope.source) throw createNestingError(name)
  }
}

/** Two pools or clients may lead to one database, which only the server can tell. */
export async function assertNotNestedInDatabase(
  scope: TransactionScope,
  enclosing: readonly TransactionScope[],
  identify: () => Promise<string>,
): Promise<void> {
  for (const outer of enclosing) {
    const name = findSharedName(scope, outer)
    if (name === undefined) continue
    // If the enclosing transaction has failed, its own guard reports that.
    const [outerId, id] = await Promise.all([outer.identify?.().catch(() => ''), identify()])
    if (outerId === id) throw createNestingError(name)
  }
}

function findSharedName(scope: TransactionScope, outer: TransactionScope): string | undefined {
  if (scope.schema !== outer.schema) return undefined
  return scope.fullNames.find((name) => outer.fullNames.includes(name))
}

function createNestingError(name: string): Error {
  return new ArgumentTypeError(
    `a guarded transaction of "${name}" is already open around this call, so another one ` +
      'would deadlock; pass its tx down instead',
  )
}
