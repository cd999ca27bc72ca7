/** `connect` with access to the internal timeouts, which tests raise for busy machines. */
import type { Target } from '../../src/connect.ts'
import type { ConnectOptions, Limits } from '../../src/config.ts'
import { connectWithin } from '../../src/connect.ts'
import type { Locks } from '../../src/locks.ts'

export type TestOptions = ConnectOptions & Limits

export function connect(target: Target, options: TestOptions = {}): Locks {
  const { requestTimeoutMs, waiterTtlMs, claimTimeoutMs, tellAfterMs, tellEveryMs, ...rest } =
    options
  return connectWithin(
    { requestTimeoutMs, waiterTtlMs, claimTimeoutMs, tellAfterMs, tellEveryMs },
    target,
    rest,
  )
}
