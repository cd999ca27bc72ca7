/** Looks at many queues. */
import type { Backend, QueueView } from '../../contract.ts'
import type { BackendError } from '../../errors.ts'
import { FULL_CAPACITY } from '../../contract.ts'

/** The queues of these names. One that is damaged, or that a much newer version has written, must not hide the others. */
export async function looks(backend: Backend, names: readonly string[], waiters?: number): Promise<QueueView[]> {
  const answers = backend.execute(names.map((name) => ({ verb: 'look', name, waiters }) as const))
  const views = await Promise.all(
    answers.map((answer, index) => answer.catch((error: unknown) => unreadable(names[index]!, error))),
  )
  return views.filter((view) => view !== null)
}

/** @throws the error, if it is not about this queue alone */
function unreadable(name: string, error: unknown): QueueView {
  const { code, message } = error as BackendError
  if (code !== 'STORE_DAMAGED' && code !== 'STORE_VERSION') throw error
  return { name, capacity: FULL_CAPACITY, holders: [], waiters: [], trouble: message }
}
