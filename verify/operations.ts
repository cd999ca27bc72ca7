/**
 * A history as operations of locks, for judges by other authors: a line of JSON for each.
 *
 * Each hold takes the lock at some time between its request and its grant. It gives the lock back when its release is carried out, or
 * expires at any time after its user has stopped to believe in it. A request without a grant needs no operation.
 */
import { spawnSync } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import { MAX_CAPACITY } from '../src/contract.ts'
import { exclusion } from './checkers/exclusion.ts'
import { fencingTokenOrder } from './checkers/fence-order.ts'
import type { Hold, History } from './history.ts'
import { withPlanted } from './planted.ts'

/** Times are in milliseconds, on one clock. */
export interface Operation {
  readonly name: string
  readonly process: string
  /** `release`: the server answered that it has released. `expire`: the lease ended in any other way. */
  readonly op: 'acquire' | 'release' | 'expire'
  readonly fencingToken: number
  /** How much of the lock it takes, and how much there is. A writer takes all, and a reader takes 1. */
  readonly weight?: number
  readonly capacity?: number
  /** It took effect between these times. Without `until`, at any later time. */
  readonly from: number
  readonly until?: number
}

export function operationsOf({ holds, beliefs }: History): Operation[] {
  const ends = new Map<Hold, number>()
  for (const { hold, until } of beliefs) ends.set(hold, Math.max(until, ends.get(hold) ?? 0))
  return [...holds.values()].flatMap((hold): Operation[] => {
    const { ask, granted, released, answered } = hold
    if (!granted) return []
    const { name, fencingToken, mode, weight, capacity } = granted
    const about = { name, process: hold.process, fencingToken }
    const from = ask?.at ?? granted.at
    const taken =
      mode === 'semaphore'
        ? { weight, capacity }
        : { weight: mode === 'shared' ? 1 : MAX_CAPACITY, capacity: MAX_CAPACITY }
    const until = answered && { until: answered.at }
    return [
      { ...about, op: 'acquire', ...taken, from, until: granted.at },
      answered?.outcome === 'released'
        ? { ...about, op: 'release', from: released!.at, ...until }
        : { ...about, op: 'expire', from: ends.get(hold) ?? from, ...until },
    ]
  })
}

export function linesOf(operations: readonly Operation[]): string {
  return operations.map((operation) => `${JSON.stringify(operation)}\n`).join('')
}

/** The answer of Porcupine about a history. */
export interface Judgement {
  readonly operations: number
  /** The names that were not one lock with growing fences. */
  readonly refused: readonly string[]
  /** Names in which a fault was planted afterwards, to see that it is noticed. */
  readonly planted: readonly string[]
  /** Planted faults that Porcupine or our checkers did not notice. */
  readonly missed: readonly string[]
}

/** Also asks about the same history with planted faults. `undefined`: Go is not installed. */
export function judgementOf(history: History): Judgement | undefined {
  const operations = operationsOf(history)
  const refused = refusedByPorcupine(linesOf(operations))
  if (!refused) return undefined
  const { names: planted, history: faulty } = withPlanted(history)
  const seen = new Set(refusedByPorcupine(linesOf(operationsOf(faulty))))
  const ours = new Set(
    [...exclusion(faulty), ...fencingTokenOrder(faulty)].map(({ text }) => text.split('"')[1]),
  )
  const missed = planted.filter((name) => !seen.has(name) || !ours.has(name))
  return { operations: operations.length, refused, planted, missed }
}

/**
 * Asks Porcupine which names did not behave as one lock with growing fences. `undefined`: Go is not installed.
 *
 * @throws Error if Go cannot build the program, for example because it cannot download Porcupine
 */
export function refusedByPorcupine(lines: string): readonly string[] | undefined {
  const cwd = fileURLToPath(new URL('porcupine/', import.meta.url))
  const { error, status, stdout, stderr } = spawnSync('go', ['run', '.'], {
    cwd,
    input: lines,
    encoding: 'utf8',
  })
  if (error) return undefined
  const names = stdout.split('\n').slice(0, -1)
  if (status !== 0 && names.length === 0) throw new Error(`Porcupine gave no answer: ${stderr}`)
  return names
}
