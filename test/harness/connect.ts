/** `connect` with access to the internal timeouts, which tests raise for busy machines. */

import type { ConnectOptions, InternalLimits } from '../../src/connect/config.ts'
import { connectWithTimeouts } from '../../src/connect/connect.ts'
import type { Target } from '../../src/index.ts'
import type { Locks } from '../../src/locks.ts'

export type TestOptions = ConnectOptions & InternalLimits

export function connect(target: Target, options: TestOptions = {}): Locks {
  const {
    requestTimeoutMs,
    waiterTtlMs,
    claimTimeoutMs,
    slowAcquireAfterMs,
    slowAcquireIntervalMs,
    maxInFlight,
    waiterSlotsPerName,
    ...rest
  } = options
  const timeouts = { requestTimeoutMs, waiterTtlMs, claimTimeoutMs }
  const reports = { slowAcquireAfterMs, slowAcquireIntervalMs }
  return connectWithTimeouts(
    { ...timeouts, ...reports, maxInFlight, waiterSlotsPerName },
    target,
    rest,
  )
}
