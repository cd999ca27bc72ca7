/**
 * Checks that a caller never waits for a lock while it holds one that sorts later, like Linux's
 * lockdep. That needs no second caller to complete a deadlock, which the liveness check would
 * report only after the longest plausible wait.
 */

import type { Backend, LockRequest } from '../../src/contract.ts'
import type { Violation } from '../harness/history/history.ts'
import type { TaskPlan } from './plan.ts'

export class LockOrderChecker {
  readonly violations: Violation[] = []
  /** Only the queues of multi-locks have an order. */
  readonly #queueNames: ReadonlySet<string>

  constructor(tasks: readonly TaskPlan[]) {
    this.#queueNames = new Set(tasks.flatMap(({ names = [] }) => names.map(toQueueName)))
  }

  /** Checks all further requests of this process's backend. */
  watch(process: string, backend: Backend): void {
    const execute = backend.execute.bind(backend)
    backend.execute = (commands) => {
      for (const command of commands)
        if (command.op === 'acquire') this.#checkRequest(process, command.request)
      return execute(commands)
    }
  }

  #checkRequest(process: string, { name, blocking, metadata }: LockRequest): void {
    if (!blocking || !metadata || !this.#queueNames.has(name)) return
    const { parentLock } = JSON.parse(metadata) as { parentLock?: { name: string } }
    if (!parentLock) return
    const heldName = toQueueName(parentLock.name)
    if (heldName <= name || !this.#queueNames.has(heldName)) return
    const text = `${process} waits for "${name}" while it holds "${heldName}"`
    this.violations.push({ checker: 'lock-order', text, events: [] })
  }
}

function toQueueName(name: string): string {
  return `lock:${name}`
}
