/**
 * Converts a history into lock operations for third-party checkers, one line of JSON each.
 *
 * An acquire takes effect between its request and its grant. The lock is freed when the release
 * executes, or expires at any time after the holder's last interval. A request that was never
 * granted produces no operation.
 */

import { spawnSync } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import { MAX_CAPACITY } from '../../src/contract.ts'
import { exclusion } from '../harness/history/checkers/exclusion.ts'
import { fencingTokenOrder } from '../harness/history/checkers/fencing-token-order.ts'
import type { Hold, History } from '../harness/history/history.ts'
import { injectViolations } from './inject-violations.ts'

/** Times are in milliseconds, on one clock. */
export interface Operation {
  readonly name: string
  readonly process: string
  /** `release`: the server acknowledged the release. `expire`: the lease ended in any other way. */
  readonly op: 'acquire' | 'release' | 'expire'
  readonly fencingToken: number
  /** The request's weight and the lock's capacity. A writer takes all of it; a reader takes 1. */
  readonly weight?: number
  readonly capacity?: number
  /** The interval in which the operation took effect. Without `until`, it is unbounded. */
  readonly from: number
  readonly until?: number
}

export function toOperations({ holds, intervals }: History): Operation[] {
  const ends = new Map<Hold, number>()
  for (const { hold, until } of intervals) ends.set(hold, Math.max(until, ends.get(hold) ?? 0))
  return [...holds.values()].flatMap((hold): Operation[] => {
    const { invoked, granted, released, releaseResult } = hold
    if (!granted) return []
    const { name, fencingToken, mode, weight, capacity } = granted
    const fields = { name, process: hold.process, fencingToken }
    const from = invoked?.at ?? granted.at
    const taken =
      mode === 'semaphore'
        ? { weight, capacity }
        : { weight: mode === 'shared' ? 1 : MAX_CAPACITY, capacity: MAX_CAPACITY }
    const until = releaseResult && { until: releaseResult.at }
    return [
      { ...fields, op: 'acquire', ...taken, from, until: granted.at },
      releaseResult?.outcome === 'released'
        ? { ...fields, op: 'release', from: released!.at, ...until }
        : { ...fields, op: 'expire', from: ends.get(hold) ?? from, ...until },
    ]
  })
}

export function toNdjson(operations: readonly Operation[]): string {
  return operations.map((operation) => `${JSON.stringify(operation)}\n`).join('')
}

/** Porcupine's verdict on a history. */
export interface PorcupineResult {
  readonly operations: number
  /** The names that did not behave as one lock with increasing fencing tokens. */
  readonly rejected: readonly string[]
  /** The names into which a violation was injected, to test the checkers. */
  readonly injected: readonly string[]
  /** The injected violations that Porcupine or our own checkers missed. */
  readonly missed: readonly string[]
}

/**
 * Checks a history with Porcupine, and again with injected violations. Returns `undefined` if Go is
 * not installed.
 */
export function checkWithPorcupine(history: History): PorcupineResult | undefined {
  const operations = toOperations(history)
  const rejected = findNonLinearizable(toNdjson(operations))
  if (!rejected) return undefined
  const { names: injected, history: mutated } = injectViolations(history)
  const seen = new Set(findNonLinearizable(toNdjson(toOperations(mutated))))
  const ours = new Set(
    [...exclusion(mutated), ...fencingTokenOrder(mutated)].map(({ text }) => text.split('"')[1]),
  )
  const missed = injected.filter((name) => !seen.has(name) || !ours.has(name))
  return { operations: operations.length, rejected, injected, missed }
}

/**
 * Returns the names that did not behave as one lock with increasing fencing tokens, or `undefined`
 * if Go is not installed.
 *
 * @throws Error if Go cannot build the checker, for example because it cannot download Porcupine.
 */
export function findNonLinearizable(lines: string): readonly string[] | undefined {
  const cwd = fileURLToPath(new URL('porcupine/', import.meta.url))
  const { error, status, stdout, stderr } = spawnSync('go', ['run', '.'], {
    cwd,
    input: lines,
    encoding: 'utf8',
  })
  if (error) return undefined
  const names = stdout.split('\n').slice(0, -1)
  if (status !== 0 && names.length === 0) throw new Error(`Porcupine returned no result: ${stderr}`)
  return names
}
