/** Looks at many queues. */
import type { Backend, QueueSnapshot } from '../../contract.ts'
import type { BackendError } from '../../errors.ts'
import { MAX_CAPACITY } from '../../contract.ts'

/** The queues of these names. One that is damaged, or that a much newer version has written, must not hide the others. */
export async function looks(
  backend: Backend,
  names: readonly string[],
  waiters?: number,
): Promise<QueueSnapshot[]> {
  const answers = backend.execute(
    names.map((name) => ({ op: 'inspect', name, maxWaiters: waiters }) as const),
  )
  const views = await Promise.all(
    answers.map((answer, index) =>
      answer.catch((error: unknown) => unreadable(names[index]!, error)),
    ),
  )
  return views.filter((view) => view !== null)
}

/** @throws the error, if it is not about this queue alone */
function unreadable(name: string, error: unknown): QueueSnapshot {
  const { code, message } = error as BackendError
  if (code !== 'STORE_CORRUPT' && code !== 'INCOMPATIBLE_VERSION') throw error
  return { name, capacity: MAX_CAPACITY, holders: [], waiters: [], error: message }
}
