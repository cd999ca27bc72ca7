/** Helpers for the `diagnose` methods of backends with a server. */
import type { Backend, Command, LockRequest, Diagnostic, CommandResult } from '../../contract.ts'
import { MAX_CAPACITY } from '../../contract.ts'
import { codeOf } from '../../util/error-info.ts'
import type { Runtime } from '../../runtime/runtime.ts'
import { pause, realRuntime } from '../../runtime/runtime.ts'

/** If a round trip takes longer than this, short leases are risky. */
const SLOW_MS = 50

/** The subject of a failed trial lock, by error code. `doctor` derives its exit code from it. */
const FAILED_CHECKS: Readonly<Record<string, string>> = {
  DENIED: 'rights',
  UNAVAILABLE: 'reachability',
}

export function ok(subject: string, text: string): Diagnostic {
  return { severity: 'ok', check: subject, message: text }
}

export function advice(subject: string, text: string): Diagnostic {
  return { severity: 'warning', check: subject, message: text }
}

export function error(subject: string, text: string): Diagnostic {
  return { severity: 'error', check: subject, message: text }
}

export function latency(tookMs: number): Diagnostic {
  return tookMs > SLOW_MS
    ? advice(
        'latency',
        `an answer took ${tookMs.toFixed(0)} ms; use a ttl of at least a hundred times that`,
      )
    : ok('latency', `an answer took ${tookMs.toFixed(1)} ms`)
}

/** Check the rights of the server's user: take and release a lock on a name that nobody uses. */
export async function rights(
  backend: Backend,
  runtime: Runtime = realRuntime,
): Promise<Diagnostic> {
  const name = `diagnose:${runtime.token()}`
  const whole = {
    weight: MAX_CAPACITY,
    capacity: MAX_CAPACITY,
    ttlMs: 1000,
    waiterTtlMs: 1000,
    blocking: true,
  }
  const entry = (): LockRequest => ({ name, ownerToken: runtime.token(), ...whole })
  const [holder, waiter] = [entry(), entry()]
  const ask = <C extends Command>(command: C): Promise<CommandResult<C>> =>
    backend.execute([command])[0]!
  let told = false
  const unlisten = backend.subscribe(
    (hint) => (told ||= hint.type === 'request-changed' && hint.name === name),
  )
  try {
    await ask({ op: 'acquire', request: holder })
    await ask({ op: 'acquire', request: waiter })
    await ask({ op: 'renew', ref: holder, ttlMs: 1000 })
    await pause(runtime, 10)
    await ask({ op: 'release', ref: holder, retainMs: 0 })
    for (let tries = 0; tries < 20 && !told; tries += 1) await pause(runtime, 10)
    await ask({ op: 'release', ref: waiter, retainMs: 0 })
    return told
      ? ok('rights', 'this user has all rights that locks need')
      : advice(
          'messages',
          'no message arrived, so each waiter polls up to 20 times a second. A proxy may not forward messages',
        )
  } catch (cause) {
    const subject = FAILED_CHECKS[codeOf(cause) ?? ''] ?? 'setup'
    return error(subject, `a lock could not be acquired and released: ${(cause as Error).message}`)
  } finally {
    unlisten()
  }
}
