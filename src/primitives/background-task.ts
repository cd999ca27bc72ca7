/**
 * A client runs one started job or campaign of each name. A second one replaces the first, which
 * would otherwise keep running the old code after a hot reload. Two in one synchronous stretch of
 * code are no reload, but a loop that gives all its tasks one name.
 */

import type { ClientServices } from '../core/client-services.ts'
import { ArgumentTypeError } from '../errors/errors.ts'

/** A started job or a campaign. */
export interface BackgroundTask {
  readonly isStopped: boolean
  /** Resolves when the task and its predecessor have finished their work. Never rejects. */
  readonly ended: Promise<void>
  stop(): void
  /** Makes the task known to the server, unless it has done so already or has stopped. */
  register?(): Promise<void>
}

export interface ReplaceOptions<T> {
  readonly kind: 'job' | 'election'
  readonly name: string
  /** Creates the task, which must not begin its work until `predecessor` has resolved. */
  readonly start: (predecessor: Promise<void> | undefined) => T
}

/** The latest tasks of each client by a key such as `job:report`, until they have ended. */
const tasksByClient = new WeakMap<ClientServices, Map<string, BackgroundTask>>()

/** The tasks that the synchronous code which is still running has started. */
const freshTasks = new WeakSet<BackgroundTask>()

/**
 * Starts a task, and stops the client's previous task of the same kind and name.
 *
 * @throws `TypeError` if that one has only just been started.
 */
export function replaceTask<T extends BackgroundTask>(
  client: ClientServices,
  { kind, name, start }: ReplaceOptions<T>,
): T {
  const key = `${kind}:${name}`
  const tasks = getTasks(client)
  const previous = tasks.get(key)
  if (previous && !previous.isStopped && freshTasks.has(previous))
    throw new ArgumentTypeError(
      `this client has just started the ${kind} "${name}"; give each ${kind} its own name, such as "${name}/" and a tenant's ID, or call stop() first`,
    )
  const task = start(previous?.ended)
  // Register first: `stop` runs the application's abort listeners, which may start another task.
  tasks.set(key, task)
  void task.ended.then(() => tasks.get(key) === task && tasks.delete(key))
  if (previous && !previous.isStopped)
    client.log.warn(
      'TASK_REPLACED',
      `this client has started the ${kind} "${name}" again, which stops the earlier one. To replace it on purpose, as in a hot reload, call stop() first. Otherwise, give each ${kind} its own name or its own client.`,
    )
  previous?.stop()
  freshTasks.add(task)
  void Promise.resolve().then(() => freshTasks.delete(task))
  return task
}

/**
 * Makes the client's tasks known to the server, so that an operation finds a job right after
 * `start()`, which returns nothing to await.
 */
export async function registerTasks(client: ClientServices, keyPrefix: string): Promise<void> {
  const tasks = [...getTasks(client)].filter(([key]) => key.startsWith(keyPrefix))
  await Promise.all(tasks.map(async ([, task]) => task.register?.()))
}

function getTasks(client: ClientServices): Map<string, BackgroundTask> {
  const tasks = tasksByClient.get(client) ?? new Map<string, BackgroundTask>()
  tasksByClient.set(client, tasks)
  return tasks
}
