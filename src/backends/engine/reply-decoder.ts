/** Translates between the contract and a queue that runs on a server, in a script or a function. Times are microseconds. */
import type { Command, QueueView, Standing } from '../../contract.ts'
import { BackendError } from '../../errors.ts'
import { unknownCommand } from '../../util/command.ts'

/** Some clients are set to return numbers as text. */
export type Numeric = number | string

type ScriptAnswer =
  | readonly ['held', fence: Numeric, ttl: Numeric]
  | readonly ['waiting', fence: Numeric, ttl: Numeric, ahead: Numeric, retryAfter: Numeric]
  | readonly ['refused', reason: 'held' | 'capacity', retryAfter: Numeric, capacity: Numeric, holder: string]
  | readonly ['lost', evicted: Numeric]

/** The outcome of a command, from the answer of the server. */
export function outcomeOf(command: Command, said: unknown): unknown {
  switch (command.verb) {
    case 'join':
      return standingOf(said)
    case 'renew':
      return standingOf(said)
    case 'look':
      return viewOf(command.name, said as Looked)
    case 'leave':
    case 'evict':
      return yes(said)
    default:
      return unknownCommand(command)
  }
}

function standingOf(said: unknown): Standing {
  const answer = said as ScriptAnswer
  switch (answer[0]) {
    case 'held':
      return { state: 'held', fence: Number(answer[1]), ttlMs: millis(answer[2]) }
    case 'waiting': {
      const [, fence, ttl, ahead, retryAfter] = answer
      return {
        state: 'waiting',
        fence: Number(fence),
        ttlMs: millis(ttl),
        ahead: Number(ahead),
        retryAfterMs: millis(retryAfter),
      }
    }
    case 'refused': {
      const [, reason, retryAfter, capacity, holder] = answer
      return {
        state: 'refused',
        reason,
        retryAfterMs: millis(retryAfter),
        ...(holder === '' ? {} : { holder }),
        ...(reason === 'capacity' ? { capacity: Number(capacity) } : {}),
      }
    }
    case 'lost':
      return yes(answer[1]) ? { state: 'lost', evicted: true } : { state: 'lost' }
    default:
      throw unknownAnswer(answer)
  }
}

/** Without hints, a waiter asks again after this time, multiplied by the number of entries ahead of it. */
const ASK_AGAIN_MS = 50

/** The same answer for a process that no hint reaches. */
export function withoutHints<S extends Standing>(answer: S): S {
  if (answer.state !== 'waiting') return answer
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
  fence: Numeric,
  weight: Numeric,
  age: Numeric,
  held: Numeric,
  ttl: Numeric,
  lingering: Numeric,
  info: string,
]

function viewOf(name: string, [capacity, holders, entries, count = 0]: Looked): QueueView | null {
  if (entries.length === 0) return null
  const places = entries.map(([fence, weight, age, held, ttl, lingering, info]) => ({
    fence: Number(fence),
    weight: Number(weight),
    ageMs: millis(age),
    ttlMs: millis(ttl),
    lingering: yes(lingering),
    ...(Number(held) < 0 ? {} : { heldMs: millis(held) }),
    ...(info === '' ? {} : { info }),
  }))
  return {
    name,
    capacity: Number(capacity),
    holders: places.slice(0, Number(holders)),
    waiters: places.slice(Number(holders)),
    ...(Number(count) > places.length ? { more: Number(count) - places.length } : {}),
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
    'MISCONFIGURED',
    `the server gave an answer that holdfast does not know: ${JSON.stringify(answer).slice(0, 80)}`,
  )
}
