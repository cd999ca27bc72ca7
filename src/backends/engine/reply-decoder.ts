/** Translates between the contract and a queue that runs on a server, in a script or a function. Times are microseconds. */
import type { Command, QueueSnapshot, AcquireResult } from '../../contract.ts'
import { BackendError } from '../../errors.ts'
import { unknownCommand } from '../../util/command.ts'

/** Some clients are set to return numbers as text. */
export type Numeric = number | string

type ScriptAnswer =
  | readonly ['held', fencingToken: Numeric, ttl: Numeric]
  | readonly ['waiting', fencingToken: Numeric, ttl: Numeric, ahead: Numeric, retryAfter: Numeric]
  | readonly [
      'rejected',
      reason: 'busy' | 'capacity-mismatch',
      retryAfter: Numeric,
      capacity: Numeric,
      holder: string,
    ]
  | readonly ['not-found', evicted: Numeric]

/** The outcome of a command, from the answer of the server. */
export function outcomeOf(command: Command, said: unknown): unknown {
  switch (command.op) {
    case 'acquire':
      return standingOf(said)
    case 'renew':
      return standingOf(said)
    case 'inspect':
      return viewOf(command.name, said as Looked)
    case 'release':
    case 'forceRelease':
      return yes(said)
    default:
      return unknownCommand(command)
  }
}

function standingOf(said: unknown): AcquireResult {
  const answer = said as ScriptAnswer
  switch (answer[0]) {
    case 'held':
      return { status: 'held', fencingToken: Number(answer[1]), ttlMs: millis(answer[2]) }
    case 'waiting': {
      const [, fencingToken, ttl, ahead, retryAfter] = answer
      return {
        status: 'waiting',
        fencingToken: Number(fencingToken),
        ttlMs: millis(ttl),
        ahead: Number(ahead),
        retryAfterMs: millis(retryAfter),
      }
    }
    case 'rejected': {
      const [, reason, retryAfter, capacity, holder] = answer
      return {
        status: 'rejected',
        reason,
        retryAfterMs: millis(retryAfter),
        ...(holder === '' ? {} : { holderMetadata: holder }),
        ...(reason === 'capacity-mismatch' ? { capacity: Number(capacity) } : {}),
      }
    }
    case 'not-found':
      return yes(answer[1]) ? { status: 'not-found', forceReleased: true } : { status: 'not-found' }
    default:
      throw unknownAnswer(answer)
  }
}

/** Without hints, a waiter asks again after this time, multiplied by the number of entries ahead of it. */
const ASK_AGAIN_MS = 50

/** The same answer for a process that no hint reaches. */
export function withoutHints<S extends AcquireResult>(answer: S): S {
  if (answer.status !== 'waiting') return answer
  return { ...answer, retryAfterMs: Math.min(answer.retryAfterMs, ASK_AGAIN_MS * answer.ahead) }
}

type Looked = readonly [
  capacity: Numeric,
  holders: Numeric,
  entries: readonly LookedEntry[],
  /** How many entries there are, if these may not be all. */
  count?: Numeric,
]
type LookedEntry = readonly [
  fencingToken: Numeric,
  weight: Numeric,
  age: Numeric,
  held: Numeric,
  ttl: Numeric,
  retained: Numeric,
  info: string,
]

function viewOf(
  name: string,
  [capacity, holders, entries, count = 0]: Looked,
): QueueSnapshot | null {
  if (entries.length === 0) return null
  const places = entries.map(([fencingToken, weight, age, held, ttl, retained, info]) => ({
    fencingToken: Number(fencingToken),
    weight: Number(weight),
    ageMs: millis(age),
    remainingMs: millis(ttl),
    retained: yes(retained),
    ...(Number(held) < 0 ? {} : { heldMs: millis(held) }),
    ...(info === '' ? {} : { metadata: info }),
  }))
  return {
    name,
    capacity: Number(capacity),
    holders: places.slice(0, Number(holders)),
    waiters: places.slice(Number(holders)),
    ...(Number(count) > places.length ? { omittedWaiters: Number(count) - places.length } : {}),
  }
}

function millis(micros: Numeric): number {
  return Number(micros) / 1000
}

/** Rounds up, so that no lease is shorter than was asked for. */
export function micros(ms: number): number {
  return Math.ceil(ms * 1000)
}

/** Decodes the answer of a verb that says whether it found the entry. */
function yes(answer: unknown): boolean {
  if (typeof answer === 'object') throw unknownAnswer(answer)
  return Number(answer) === 1
}

function unknownAnswer(answer: unknown): BackendError {
  return new BackendError(
    'INVALID_CONFIG',
    `the server gave an answer that holdfast does not know: ${JSON.stringify(answer).slice(0, 80)}`,
  )
}
