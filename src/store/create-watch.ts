import { realRuntime } from '../runtime/runtime.ts'
import { checkFunction } from '../validation/validate.ts'
import type { Store } from './store.ts'

const REOPEN_DELAY_MS = 1000

/**
 * Creates a {@link Store.watch} from a function that follows one stream of changes. When a stream
 * ends or fails, waiters poll once, and the stream is opened again after a second.
 *
 * @param follow - Opens the stream of the document `name`, calls `onChange` as `Store.watch` does,
 *   and ends when `signal` aborts. Resolves to `true` at the end of the stream. If the store
 *   cannot watch, as without a permission, it resolves to `false` without calling `onChange`. No
 *   stream is opened after that. A waiter whose watch was already active stays at its slow poll.
 * @returns The store's `watch` method.
 * @throws `TypeError` if `follow` is not a function.
 *
 * @example
 * ```ts
 * import { createWatch } from 'holdfast/store'
 *
 * export const watch = createWatch(async (name, onChange, signal) => {
 *   const url = `https://kv.example/changes/${encodeURIComponent(name)}`
 *   const { ok, status, body } = await fetch(url, { signal })
 *   if (!ok) return status !== 403
 *   onChange()
 *   await body?.pipeTo(new WritableStream({ write: () => onChange() }))
 *   return true
 * })
 * ```
 */
export function createWatch(
  follow: (
    name: string,
    onChange: (summary?: string) => void,
    signal: AbortSignal,
  ) => Promise<boolean>,
): NonNullable<Store['watch']> {
  checkFunction(follow, 'createWatch')
  let isRefused = false
  return (name, onChange) => {
    const controller = new AbortController()
    const { signal } = controller
    let hasReported = false
    const report = (summary?: string): void => {
      hasReported = true
      onChange(summary)
    }
    const keepOpen = async (): Promise<void> => {
      while (!isRefused && !signal.aborted) {
        // The waiter's polls and renewals report a persistent error.
        const canWatch = await follow(name, report, signal).catch(() => true)
        isRefused ||= !canWatch
        if (isRefused || signal.aborted) return
        // A watch that has never reported must not count as active.
        if (hasReported) onChange()
        await new Promise<void>((resolve) => realRuntime.after(REOPEN_DELAY_MS, resolve))
      }
    }
    void keepOpen()
    return () => controller.abort()
  }
}
