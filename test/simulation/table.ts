/**
 * Fuzzes the lock table alone: sends it delayed commands while one clock jumps, and checks after
 * each command that no lease has ended earlier than a `held` reply has promised.
 *
 * The differential tests show that the Lua and SQL implementations equal this table. They cannot
 * see a bug that all three share.
 */

import type { AcquireResult } from '../../src/contract.ts'
import type { ClockReading } from '../../src/queue/expiry.ts'
import type { LockTable } from '../../src/queue/lock-table.ts'
import type { Violation } from '../harness/history/history.ts'
import type { Library } from './library.ts'
import { generateSingleServerPlan } from './memory/plan.ts'
import type { Mutant } from './mutant.ts'
import type { Plan } from './plan.ts'
import { Random } from './random.ts'
import { drawSpanMs } from './time-scale.ts'

const STREAM_ID = 9000
/** Makes a seed about as expensive as a schedule of another model. */
const SEQUENCES_PER_SEED = 200
const COMMANDS_PER_SEQUENCE = 16
const START_AT = Date.UTC(2026, 0)
const CLIENTS = ['a', 'b', 'c']
const REQUEST = { weight: 1, blocking: true }

/** Generates a plan without processes, so that the fuzzer runs wherever a model does. */
export function generateTablePlan(seed: number): Plan {
  const plan = generateSingleServerPlan(seed)
  return { ...plan, processes: [], faults: [], tableSequences: SEQUENCES_PER_SEED }
}

/** Runs the plan's sequences until one fails, and traces the steps of that one. */
export function fuzzLockTable(
  { seed, tableSequences = 0 }: Plan,
  library: Library,
  trace: ((line: string) => void) | undefined,
): Violation[] {
  for (let index = 0; index < tableSequences; index += 1) {
    const scaleRandom = new Random(seed, STREAM_ID, index, 1)
    const unitMs = scaleRandom.chance(0.3) ? Math.ceil(drawSpanMs(scaleRandom, 3000) / 3000) : 1
    const sequence = new Sequence(new Random(seed, STREAM_ID, index), library, unitMs)
    const text = sequence.run()
    if (text === undefined) continue
    for (const step of sequence.steps) trace?.(JSON.stringify(step))
    return [{ checker: 'broken-promise', text, events: [] }]
  }
  return []
}

/** What a client knows about its request. Times are true times. */
interface ClientRequest {
  readonly firstSentAt: number
  queuedAt: number
  promisedUntil: number
}

class Sequence {
  readonly steps: object[] = []

  readonly #random: Random
  readonly #table: LockTable
  /** Multiplies all times. */
  readonly #unitMs: number
  readonly #ttlsMs: readonly number[]
  readonly #capacity: number
  readonly #lateRate: number
  /** The server or one client. Only one clock may be wrong at a time. */
  readonly #wrongClock: string
  /** The error of that clock, from each jump on. */
  readonly #skews: { readonly at: number; readonly skewMs: number }[] = []
  readonly #requests = new Map<string, ClientRequest>()
  #now = 0

  constructor(random: Random, library: Library, unitMs: number) {
    this.#unitMs = unitMs
    this.#random = random
    this.#table = new library.LockTable({ hasRollCall: random.chance(0.5) })
    this.#ttlsMs = random.pick([[1000], [1000, 3000], [300, 1000, 3000]])
    this.#capacity = random.pick([1, 1, 2])
    this.#lateRate = random.pick([0, 0.3])
    this.#wrongClock = random.pick(['server', 'server', 'a'])
  }

  /** Returns a description of the first broken promise, if there is one. */
  run(): string | undefined {
    const random = this.#random
    const jumpMs =
      random.pick([1, 1, -1]) * random.pick([random.integer(1, 3000), 90_000]) * this.#unitMs
    // The clock may be corrected later. Either way, it jumps forward at most once.
    const skewsMs = random.chance(0.3) ? [jumpMs, 0] : [jumpMs]
    for (let count = 0; count < COMMANDS_PER_SEQUENCE; count += 1) {
      this.#now += random.integer(1, random.pick([20, 800])) * this.#unitMs
      const skewMs = random.chance(0.2) ? skewsMs.shift() : undefined
      if (skewMs !== undefined) {
        this.#skews.push({ at: this.#now, skewMs })
        this.steps.push({ at: this.#now, clock: this.#wrongClock, skewMs })
      }
      this.#sendCommand(random.pick(CLIENTS))
      for (const [client, { promisedUntil }] of this.#requests)
        if (this.#now < promisedUntil && this.#table.getEntry(client)?.heldAt === undefined)
          return `the lease of "${client}" ended ${promisedUntil - this.#now} ms early`
    }
    return undefined
  }

  #sendCommand(client: string): void {
    const random = this.#random
    const at = this.#now
    const known = this.#requests.get(client)
    const op = known ? random.weighted({ renew: 3, acquire: 1, release: 1 }) : 'acquire'
    const delayMs = random.chance(this.#lateRate) ? random.integer(0, 1500) * this.#unitMs : 0
    const sentAt = Math.max(at - delayMs, known?.queuedAt ?? -Infinity)
    const wallMs = this.#readClock('server', at)
    const clientWallMs = this.#readClock(client, sentAt)
    const clocks: ClockReading = { monotonicMs: wallMs, wallMs, clientWallMs }
    const ref = { name: 'lock', ownerToken: client }
    if (op === 'release') {
      this.steps.push({ at, sentAt, client, op, result: this.#table.release(ref, clocks) })
      this.#requests.delete(client)
      return
    }

    const ttlMs = random.pick(this.#ttlsMs) * this.#unitMs
    const timeouts = { waiterTtlMs: 9000 * this.#unitMs, claimTimeoutMs: 300 * this.#unitMs }
    const result: AcquireResult =
      op === 'renew'
        ? this.#table.renew(ref, ttlMs, clocks)
        : this.#table.acquire(
            { ...REQUEST, ...timeouts, ...ref, ttlMs, capacity: this.#capacity },
            clocks,
          )
    this.steps.push({ at, sentAt, client, op, ttlMs, result })
    const request = known ?? { firstSentAt: sentAt, queuedAt: at, promisedUntil: 0 }
    this.#requests.set(client, request)
    if (op === 'acquire') request.queuedAt = at
    if (result.status !== 'held') return
    // The client measures a resent `acquire` from its first copy.
    const from = op === 'acquire' ? request.firstSentAt : sentAt
    request.promisedUntil = Math.max(request.promisedUntil, from + Math.min(ttlMs, result.ttlMs))
  }

  #readClock(clock: string, at: number): number {
    if (clock !== this.#wrongClock) return START_AT + at
    return START_AT + at + (this.#skews.findLast((skew) => skew.at <= at)?.skewMs ?? 0)
  }
}

export const tableMutants: readonly Mutant[] = [
  {
    name: 'renewal-shortens-after-jump',
    description: "after a jump of the server's clock, a short renewal cuts a longer lease",
    // Reverts caaf50c3.
    patches: [
      {
        file: 'queue/expiry.ts',
        find: 'getClientRemainingMs(entry, now), ttlMs)',
        replace: `ttlMs)
  if (entry.clientLeaseStartAt !== undefined)
    entry.clientLeaseStartAt += Math.max(0, entry.leaseMs - leaseMs)`,
      },
    ],
    maxSeeds: 1000,
  },
]
