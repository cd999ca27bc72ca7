/** Renews and releases detached leases by their tokens, and records the calls in a history. */

import type { Locks } from '../../../src/locks.ts'
import type { EventData, TokenCall } from './history.ts'

/** What the acquirer of a detached lease passes to another process. */
export interface TokenHandover {
  /** The id of the hold in the history. */
  readonly hold: string
  readonly name: string
  readonly token: string
  readonly fencingToken: number
  /** Whether the token was also passed to another recipient, which does the guarded work. */
  readonly isDuplicate?: boolean
}

/** The process that makes the calls. */
export interface TokenCaller {
  readonly locks: Pick<Locks, 'renew' | 'release'>
  record(data: EventData, at?: number): void
  /** Reads the history's clock. */
  now(): number
  /** Reads the process's wall clock, on which `expiresAt` is based. */
  wallMs(): number
  /** Returns the safety margin for clock drift, which `expiresAt` does not include. */
  getMarginMs(ttlMs: number): number
}

type Outcome = TokenCall['outcome']

/** Renews a lease, and records its new deadline. Never rejects. */
export async function renewByToken(
  caller: TokenCaller,
  { hold, name, token }: TokenHandover,
  ttlMs: number,
): Promise<Outcome> {
  // Both clocks are read before the call, because the wall clock may jump while it is in flight.
  const [startedAt, startedWallMs] = [caller.now(), caller.wallMs()]
  let outcome: Outcome = 'succeeded'
  try {
    const { expiresAt } = await caller.locks.renew(name, token, `${ttlMs}ms`)
    const lifetimeMs = expiresAt.getTime() - startedWallMs - caller.getMarginMs(ttlMs)
    caller.record({ kind: 'deadline', hold, until: startedAt + lifetimeMs })
  } catch (error) {
    outcome = (error as { readonly code?: unknown }).code === 'LEASE_LOST' ? 'not-found' : 'failed'
  }
  caller.record({ kind: 'token-call', hold, op: 'renew', outcome, until: caller.now() }, startedAt)
  return outcome
}

/** Releases a lease. Never rejects. */
export async function releaseByToken(
  caller: TokenCaller,
  { hold, name, token }: TokenHandover,
): Promise<Outcome> {
  const startedAt = caller.now()
  caller.record({ kind: 'released', hold })
  const outcome = await caller.locks.release(name, token).then(
    (existed): Outcome => (existed ? 'succeeded' : 'not-found'),
    (): Outcome => 'failed',
  )
  if (outcome === 'succeeded') caller.record({ kind: 'release-result', hold, outcome: 'released' })
  caller.record(
    { kind: 'token-call', hold, op: 'release', outcome, until: caller.now() },
    startedAt,
  )
  return outcome
}
