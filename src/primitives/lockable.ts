/** `run`, `acquire` and `tryAcquire`: the three ways to hold something, the same for every primitive. */
import { holding } from './lock-context.ts'
import { ArgumentTypeError, LockHeldError } from '../errors.ts'
import { warn } from '../util/warnings.ts'
import type { BaseLease, InternalLease, Lease } from '../core/lease.ts'
import type { AcquireOptions, Defaults } from '../core/options.ts'
import { checkFunction, checkObject } from '../util/validate.ts'
import type { Session } from '../core/client-context.ts'
import { codeOf, messageOf } from '../util/error-info.ts'

/** Every primitive is made from a scope: the session, and the defaults for options. */
export interface Scope {
  readonly session: Session
  readonly defaults: Defaults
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

/** Make the three methods from `take`. */
export function lockable<O extends AcquireOptions, L extends InternalLease>(
  scope: Scope,
  take: (options: O) => Promise<L>,
): Lockable<O, L> {
  return {
    async run<T>(
      ...args: [fn: (lease: L) => T | Promise<T>] | [options: O, fn: (lease: L) => T | Promise<T>]
    ): Promise<T> {
      const [options, fn] = args.length === 1 ? [{} as O, args[0]] : args
      checkFunction(fn, 'run')
      const lease = await take(options)
      return runHolding(scope.session, lease, fn)
    },
    acquire: async (options = {} as O) => take(options),
    tryAcquire: async (options = {} as O) => {
      checkTry(options)
      try {
        return await take({ ...options, wait: 0 } as O)
      } catch (error) {
        // Somebody else has it. That is a normal result of a try.
        if (error instanceof LockHeldError) return undefined
        throw error
      }
    },
  }
}

/** Check the options before they are copied, because a copy of `null` is an object. */
function checkTry(options: unknown): void {
  checkObject(options)
  if ('wait' in options)
    throw new ArgumentTypeError("tryAcquire has no option 'wait': it never waits")
}

/** Run `fn` under a lease that is held, release it, and report a loss. */
export async function runHolding<L extends InternalLease, T>(
  session: Session,
  lease: L,
  fn: (lease: L) => T | Promise<T>,
): Promise<T> {
  const endRun = session.runUnder(lease.parts.map(({ entry }) => entry))
  const giveBack = async (): Promise<void> => {
    await lease.release()
    endRun()
  }
  let atWork = true
  let leftBehind = false
  const work = async (): Promise<T> => {
    try {
      // `close` may have ended the lease since the grant.
      lease.assertHeld()
      return await holding(session, lease, () => fn(lease))
    } catch (error) {
      // `run` has rejected with the loss, so nobody awaits this.
      if (leftBehind && !isStop(error, lease.signal))
        warn(
          'LEASE_LOST',
          `the function under "${lease.parts[0]!.name}" has failed after its lease was lost: ${messageOf(error)}`,
        )
      throw error
    } finally {
      atWork = false
      if (leftBehind) void giveBack()
    }
  }
  let value: T
  try {
    value = await unlessAbandoned(session, lease, work)
  } catch (error) {
    // With a long ttl, the margin is longer than `grace`. So the function may still stop in time. Release the lease only when it has ended.
    leftBehind = atWork
    if (!leftBehind) await giveBack()
    const { loss } = lease
    // Node's own functions stop with an AbortError that is caused by the reason of the signal.
    if (loss && (error as Partial<Error> | undefined)?.cause === loss) throw loss
    // The function's own error says more about what it did. But the code that handles this error must know of the loss.
    if (loss && error !== loss) {
      if (Object.isExtensible(error))
        Object.defineProperty(error, 'leaseLost', { value: loss, configurable: true })
      // It is a string, or a frozen error.
      else warn('LEASE_LOST', messageOf(loss))
    }
    throw error
  }
  // The answer to the release may be the first report of a loss.
  await giveBack()
  if (lease.loss) throw lease.loss
  return value
}

/** Whether a function stopped because the signal of its lease told it to. Then it throws the reason, an AbortError, or an error caused by one. */
export function isStop(thrown: unknown, { aborted, reason }: AbortSignal): boolean {
  // The second name is that of axios.
  const isIt = (error: Partial<Error>): boolean =>
    error.name === 'AbortError' ||
    error.name === 'CanceledError' ||
    codeOf(error) === codeOf(reason)
  const { cause } = Object(thrown) as Partial<Error>
  // Only the first cause, because causes can be circular.
  return aborted && (isIt(Object(thrown)) || isIt(Object(cause)))
}

/** Await `work`. If the lease is lost, and `work` does not end within the grace, go on without it. */
async function unlessAbandoned<T>(
  session: Session,
  lease: InternalLease,
  work: () => Promise<T>,
): Promise<T> {
  const undo: (() => void)[] = []
  const abandoned = new Promise<never>((_, reject) => {
    const lost = (): void => {
      const { loss } = lease
      if (!loss) return
      const limit = session.patience.after(session.options.graceMs, () => reject(loss))
      undo.push(session.runtime.stayAlive(), () => limit.cancel())
    }
    for (const each of lease.parts) undo.push(each.watch('lost', lost))
    lost()
  })
  try {
    return await Promise.race([work(), abandoned])
  } finally {
    for (const each of undo) each()
  }
}
