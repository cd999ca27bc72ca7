/** Implements `run`, `acquire` and `tryAcquire` for all primitives. */
import { runInLockContext } from './lock-context.ts'
import { ArgumentTypeError, LockHeldError } from '../errors.ts'
import { warn } from '../util/warnings.ts'
import type { BaseLease, InternalLease, Lease } from '../core/lease.ts'
import type { AcquireOptions, OptionDefaults } from '../core/options.ts'
import { checkFunction, checkObject } from '../util/validate.ts'
import type { Session } from '../core/client-context.ts'
import { codeOf, messageOf } from '../util/error-info.ts'

/** What a primitive needs from its client: the shared context and the option defaults. */
export interface LockScope {
  readonly context: Session
  readonly defaults: OptionDefaults
}

/** All options except `wait`. A try does not wait. */
export type TryOptions<O extends AcquireOptions = AcquireOptions> = Omit<O, 'wait'>

/** Something that can be held. */
export interface Lockable<O extends AcquireOptions = AcquireOptions, L extends BaseLease = Lease> {
  /**
   * Hold the lock while `fn` runs, and release it when `fn` is done.
   *
   * @returns what `fn` returned
   * @throws what `fn` threw (a loss is attached to it as `leaseLost`); LeaseLostError when the lease was lost, even if
   *   `fn` resolved; what `acquire` throws
   */
  run<T>(fn: (lease: L) => T | Promise<T>): Promise<T>
  run<T>(options: O, fn: (lease: L) => T | Promise<T>): Promise<T>
  /** Wait for the lock. Rejects if it was not granted. The error's `code` says why. */
  acquire(options?: O): Promise<L>
  /** Take the lock if nobody holds it or waits for it. Otherwise return `undefined`. */
  tryAcquire(options?: TryOptions<O>): Promise<L | undefined>
}

/** Builds a `Lockable` from a function that acquires its lease. */
export function createLockable<O extends AcquireOptions, L extends InternalLease>(
  scope: LockScope,
  acquireLease: (options: O) => Promise<L>,
): Lockable<O, L> {
  return {
    async run<T>(
      ...args: [fn: (lease: L) => T | Promise<T>] | [options: O, fn: (lease: L) => T | Promise<T>]
    ): Promise<T> {
      const [options, fn] = args.length === 1 ? [{} as O, args[0]] : args
      checkFunction(fn, 'run')
      const lease = await acquireLease(options)
      return runWithLease(scope.context, lease, fn)
    },
    acquire: async (options = {} as O) => acquireLease(options),
    tryAcquire: async (options = {} as O) => {
      checkTryOptions(options)
      try {
        return await acquireLease({ ...options, wait: 0 } as O)
      } catch (error) {
        // A busy lock is an expected result of `tryAcquire`.
        if (error instanceof LockHeldError) return undefined
        throw error
      }
    },
  }
}

/** Validates the options before they are spread, which would turn `null` into an object. */
function checkTryOptions(options: unknown): void {
  checkObject(options)
  if ('wait' in options)
    throw new ArgumentTypeError("tryAcquire has no option 'wait': it never waits")
}

/** Calls `fn` under a held lease, releases the lease, and throws if it was lost. */
export async function runWithLease<L extends InternalLease, T>(
  context: Session,
  lease: L,
  fn: (lease: L) => T | Promise<T>,
): Promise<T> {
  const endRun = context.runUnder(lease.parts.map((part) => part.entry))
  const releaseAndEndRun = async (): Promise<void> => {
    await lease.release()
    endRun()
  }
  let isRunning = true
  let isAbandoned = false
  const work = async (): Promise<T> => {
    try {
      // `close` may have ended the lease since the grant.
      lease.assertHeld()
      return await runInLockContext(context, lease, () => fn(lease))
    } catch (error) {
      // `run` has already rejected with the loss, so this error would otherwise go unreported.
      if (isAbandoned && !isCausedByAbort(error, lease.signal))
        warn(
          'LEASE_LOST',
          `the function under "${lease.parts[0]!.name}" has failed after its lease was lost: ${messageOf(error)}`,
        )
      throw error
    } finally {
      isRunning = false
      if (isAbandoned) void releaseAndEndRun()
    }
  }
  let value: T
  try {
    value = await awaitWithGracePeriod(context, lease, work)
  } catch (error) {
    // Release an abandoned function's lease only when the function ends. With a long TTL, the
    // margin exceeds `grace`, so it may still stop before the lock expires on the server.
    isAbandoned = isRunning
    if (!isAbandoned) await releaseAndEndRun()
    const { loss } = lease
    // Node's APIs reject with an `AbortError` whose cause is the reason of the signal.
    if (loss && (error as Partial<Error> | undefined)?.cause === loss) throw loss
    // Rethrow the function's error, which is more specific, but attach the loss to it.
    if (loss && error !== loss) {
      if (Object.isExtensible(error))
        Object.defineProperty(error, 'leaseLost', { value: loss, configurable: true })
      // A primitive or frozen value cannot carry the loss.
      else warn('LEASE_LOST', messageOf(loss))
    }
    throw error
  }
  // The reply to the release may be the first sign of a loss.
  await releaseAndEndRun()
  if (lease.loss) throw lease.loss
  return value
}

/**
 * Whether an error results from the abort of a signal: it is the signal's reason, an `AbortError`,
 * or directly caused by one of them.
 */
export function isCausedByAbort(thrown: unknown, { aborted, reason }: AbortSignal): boolean {
  // axios throws `CanceledError`.
  const isAbortError = (error: Partial<Error>): boolean =>
    error.name === 'AbortError' ||
    error.name === 'CanceledError' ||
    codeOf(error) === codeOf(reason)
  const { cause } = Object(thrown) as Partial<Error>
  // Follow only one `cause`, because the chain can be circular.
  return aborted && (isAbortError(Object(thrown)) || isAbortError(Object(cause)))
}

/** Awaits `work`, but rejects with the loss if it is still running `grace` after a lease loss. */
async function awaitWithGracePeriod<T>(
  context: Session,
  lease: InternalLease,
  work: () => Promise<T>,
): Promise<T> {
  const cleanups: (() => void)[] = []
  const abandoned = new Promise<never>((_, reject) => {
    const startGracePeriod = (): void => {
      const { loss } = lease
      if (!loss) return
      const graceTimer = context.timeouts.after(context.options.graceMs, () => reject(loss))
      cleanups.push(context.runtime.stayAlive(), () => graceTimer.cancel())
    }
    for (const each of lease.parts) cleanups.push(each.watch('lost', startGracePeriod))
    startGracePeriod()
  })
  try {
    return await Promise.race([work(), abandoned])
  } finally {
    for (const cleanUp of cleanups) cleanUp()
  }
}
