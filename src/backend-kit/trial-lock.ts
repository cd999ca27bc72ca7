import {
  type Backend,
  type Command,
  type CommandResult,
  type Diagnostic,
  type LockRequest,
  MAX_CAPACITY,
} from '../contract.ts'
import { getErrorCode } from '../errors/error-info.ts'
import { realRuntime, type Runtime, sleepFor } from '../runtime/runtime.ts'
import { errorDiagnostic, okDiagnostic, warningDiagnostic } from './diagnostics.ts'

const TRIAL_TTL_MS = 1000

/**
 * Maps the error code of a failed test acquisition to the check name under which it is reported.
 * The `holdfast doctor` command derives its verdict and its exit code from that name. Any other
 * failure, such as a full store, shows only that locks are unavailable.
 */
const CHECK_NAME_BY_ERROR_CODE: Readonly<Record<string, string>> = {
  PERMISSION_DENIED: 'permissions',
  INVALID_CONFIG: 'setup',
  INCOMPATIBLE_VERSION: 'setup',
}

/**
 * Checks the user's permissions and event delivery, by handing over a lock with a random name from
 * a holder to a waiter.
 */
export async function diagnoseWithTrialLock(
  backend: Backend,
  runtime: Runtime = realRuntime,
): Promise<Diagnostic> {
  const name = `diagnose:${runtime.token()}`
  const createRequest = (ttlMs: number): LockRequest => ({
    name,
    ownerToken: runtime.token(),
    weight: MAX_CAPACITY,
    capacity: MAX_CAPACITY,
    ttlMs,
    waiterTtlMs: ttlMs,
    blocking: true,
  })
  const send = <C extends Command>(command: C): Promise<CommandResult<C>> =>
    backend.execute([command])[0]!
  let wasNotified = false
  const unsubscribe = backend.subscribe(
    (event) => (wasNotified ||= event.type === 'request-changed' && event.name === name),
  )
  const handOver = async (holdMs: number): Promise<void> => {
    const ttlMs = TRIAL_TTL_MS + 3 * holdMs
    const [holder, waiter] = [createRequest(ttlMs), createRequest(ttlMs)]
    await send({ op: 'acquire', request: holder })
    await send({ op: 'acquire', request: waiter })
    await send({ op: 'renew', ref: holder, ttlMs })
    await sleepFor(runtime, holdMs)
    await send({ op: 'release', ref: holder, retainMs: 0 })
    for (let attempt = 0; attempt < 20 && !wasNotified; attempt += 1) await sleepFor(runtime, 10)
    await send({ op: 'release', ref: waiter, retainMs: 0 })
  }
  try {
    const startedAt = runtime.monotonicMs()
    await handOver(10)
    // The first waiter opens the subscription, which can take longer than the handover, as with TLS.
    // And on a slow server, the first requests expire before the release. So hold for longer.
    if (!wasNotified) await handOver(Math.ceil((runtime.monotonicMs() - startedAt) / 2))
    return wasNotified
      ? okDiagnostic('permissions', 'this user has all permissions that locks need')
      : warningDiagnostic(
          'messages',
          'no notification arrived, so each waiter polls up to 20 times a second; check whether a proxy drops notifications',
        )
  } catch (cause) {
    const check = CHECK_NAME_BY_ERROR_CODE[getErrorCode(cause) ?? ''] ?? 'availability'
    return errorDiagnostic(
      check,
      `a lock could not be acquired and released: ${(cause as Error).message}`,
    )
  } finally {
    unsubscribe()
  }
}
