/** Runs the text of a recipe in the test's process, as one replica of a service. */

import { EventEmitter } from 'node:events'
import type { Locks, QueueOptions } from '../../../../src/index.ts'
import { runModule } from './run-module.ts'

export const CALLER_COUNT = 500

/** Recipes refuse to start without these. The test's scope replaces the clients that get them. */
export const SIMULATED_ENV = {
  HOLDFAST_URL: 'simulated:',
  REDIS_URL: 'simulated:',
  DATABASE_URL: 'simulated:',
}

/** Runs a recipe with a `process` and a `console` of its own. */
export function startReplica<Name extends string = never>(
  code: string,
  scope: object,
  env: NodeJS.ProcessEnv = SIMULATED_ENV,
) {
  const argv = ['node', 'main.mjs', '42']
  return runModule<Name>(code, {
    process: Object.assign(new EventEmitter(), { env: { SHARD: '0', ...env }, argv }),
    console: { log() {}, warn() {}, error() {} },
    ...scope,
  })
}

/** Resolves to the result of a call, or to its error's code or message. */
export const getOutcome = (call: Promise<unknown>): Promise<unknown> =>
  call.catch((error: NodeJS.ErrnoException) => error.code ?? error.message)

/** Spreads concurrent calls over the replicas, and counts each outcome. */
export async function callConcurrently<Replica>(
  replicas: readonly Replica[],
  call: (replica: Replica, index: number) => Promise<unknown>,
): Promise<Record<string, number>> {
  const calls = Array.from({ length: CALLER_COUNT }, (_, index) =>
    getOutcome(call(replicas[index % replicas.length]!, index)).then(String),
  )
  const counts: Record<string, number> = {}
  for (const outcome of await Promise.all(calls)) counts[outcome] = (counts[outcome] ?? 0) + 1
  return counts
}

/** Ends the lease of the first holder. */
export async function revoke(operator: Locks, name: string, options?: QueueOptions): Promise<void> {
  const [holder] = (await operator.admin.inspect(name, options))!.holders
  await operator.admin.forceRelease(name, holder!.fencingToken, options)
}

export const fail = (): Promise<never> => Promise.reject(new Error('broken'))

/** Stands in for the `Pool` of `pg`. */
export const createPoolClass = (query?: (text: string, values: string[]) => Promise<unknown>) =>
  class {
    readonly query = query
    on() {}
    end() {}
  }
