import type { Backend } from '../../../src/contract.ts'
import { isConnectionDead } from '../../../src/core/dispatch/reset-policy.ts'

/**
 * Does what a client does when a command has seen no progress for `idleMs`.
 *
 * @param isPartial - Whether other commands are being answered.
 * @returns Whether the connections were reset.
 */
export function resetIfDead(backend: Backend, idleMs: number, isPartial = false): boolean {
  const isDead = isConnectionDead(backend.getActivity?.(), idleMs)
  if (isDead) backend.resetConnections?.(isPartial)
  return isDead
}
