/**
 * Tests every two options of a lease together, on every kind of lock, and compares the outcome with
 * a model of `docs/locking.md`.
 *
 * A caller acquires a lock with two options, and another process waits for the whole lock. The
 * model says what the code learns and when, and at which time the other process gets the lock.
 */

import { expect, test } from 'vitest'
import type { AcquireOptions, BaseLease, Lockable, Locks } from '../../src/index.ts'
import { createWorld } from '../harness/helpers/world.ts'

/** A lock on several names is granted when the last name is. */
const MULTI_LOCK_NAMES = ['a', 'b']

const KINDS = {
  mutex: (locks: Locks) => locks.mutex('a'),
  reader: (locks: Locks) => locks.readWriteLock('a').readLock(),
  writer: (locks: Locks) => locks.readWriteLock('a').writeLock(),
  permit: (locks: Locks) => locks.semaphore('a', 3),
  set: (locks: Locks) => ({
    acquire: (options?: AcquireOptions) => locks.acquire(MULTI_LOCK_NAMES, options),
  }),
} satisfies Record<string, (locks: Locks) => Pick<Lockable, 'acquire'> | object>
type Kind = keyof typeof KINDS

/** Times in milliseconds. `abortAfter` stands for a `signal` that aborts at that time. */
interface Options {
  readonly ttl?: number
  readonly margin?: number
  readonly maxHold?: number
  readonly label?: string
  readonly wait?: number
  readonly abortAfter?: number
}

/** Each option. Some have one value below the times that follow, and one above. */
const OPTION_VALUES: readonly Options[] = [
  { ttl: 12_000 },
  { margin: 5000 },
  { margin: 11_000 },
  { maxHold: 5000 },
  { maxHold: 40_000 },
  { label: 'import' },
  { wait: 0 },
  { wait: 3000 },
  { abortAfter: 2000 },
  { abortAfter: 6000 },
]
/** The time at which an earlier holder of the whole lock releases. */
const FREE_AT = 4000
/** The code holds for this long, until it releases, dies, or is stopped for a while. */
const HOLD_MS = 6000
const GRACE_MS = 5000
const PAUSE_MS = 40_000
const HORIZON_MS = 60_000
/** The largest delay of timers and messages. */
const TOLERANCE_MS = 60

interface Scenario {
  readonly kind: Kind
  readonly options: Options
  /** Another process holds the lock when the code calls `acquire`. */
  readonly isHeld?: boolean
  readonly ending?: 'releases' | 'dies' | 'is stopped' | 'stays'
}

type Observation = readonly [outcome: string, at: number]

interface Expectation {
  readonly observations: readonly Observation[]
  /** The label that other processes see. */
  readonly label?: string | undefined
  readonly nextGrantFrom: number
  readonly nextGrantUntil?: number
}

test.each(Object.keys(KINDS) as Kind[])(
  'any two options of a %s keep what the reference promises',
  async (kind) => {
    const mismatches: unknown[] = []
    for (const scenario of generateScenarios(kind)) {
      const expected = predict(scenario)
      const { observations, label, nextGrantAt } = await runScenario(scenario)
      const { nextGrantFrom, nextGrantUntil = nextGrantFrom } = expected
      const isMatch =
        observations.length === expected.observations.length &&
        observations.every(
          ([outcome, at], index) =>
            outcome === expected.observations[index]![0] &&
            isWithinTolerance(at, expected.observations[index]![1]),
        ) &&
        label === expected.label &&
        (nextGrantFrom === Infinity
          ? nextGrantAt === Infinity
          : isWithinTolerance(nextGrantAt, nextGrantFrom, nextGrantUntil))
      if (!isMatch)
        mismatches.push({ play: scenario, observations, label, nextGrantAt, right: expected })
    }
    expect(mismatches).toEqual([])
  },
)

function* generateScenarios(kind: Kind): Generator<Scenario> {
  for (const [index, first] of OPTION_VALUES.entries())
    for (const second of OPTION_VALUES.slice(index + 1)) {
      const options = { ...first, ...second }
      if (Object.keys(options).length < 2) continue
      for (const ending of ['releases', 'dies', 'is stopped', 'stays'] as const)
        yield { kind, options, ending }
      yield { kind, options, isHeld: true }
    }
}

/** The outcome that `docs/locking.md` promises. */
function predict(scenario: Scenario): Expectation {
  const { options, ending = 'releases' } = scenario
  const [outcome, at] = predictAcquisition(scenario)
  const freeAt = scenario.isHeld ? FREE_AT : 0
  if (outcome !== 'granted') return { observations: [[outcome, at]], nextGrantFrom: freeAt }

  const { ttl = 15_000, maxHold = Infinity, label } = options
  const endsAt = ending === 'stays' ? Infinity : at + HOLD_MS
  const lostAt = at + maxHold
  const observations: Observation[] = [['granted', at]]
  const expectNextGrant = (nextFrom: number, nextTo = nextFrom): Expectation => ({
    observations,
    label,
    nextGrantFrom: Math.max(nextFrom, freeAt),
    nextGrantUntil: Math.max(nextTo, freeAt),
  })
  if (lostAt < endsAt) {
    observations.push(['max-hold', lostAt])
    if (ending === 'releases') observations.push(['lost', endsAt])
    const [marginEndsAt, graceEndsAt] = [lostAt + getMarginMs(options), lostAt + GRACE_MS]
    if (marginEndsAt >= graceEndsAt) return expectNextGrant(marginEndsAt)
    if (ending === 'stays') return expectNextGrant(graceEndsAt)
    if (ending === 'releases') return expectNextGrant(Math.max(marginEndsAt, endsAt))
  }
  if (ending === 'releases') {
    observations.push(['released', endsAt])
    return expectNextGrant(endsAt)
  }
  if (ending === 'is stopped' && lostAt >= endsAt)
    observations.push([maxHold < ttl ? 'max-hold' : 'expired', endsAt + PAUSE_MS])
  // The last renewal was at any time of the hold, and the lease ends a ttl after it.
  return ending === 'stays' ? expectNextGrant(Infinity) : expectNextGrant(at + ttl, endsAt + ttl)
}

function getMarginMs({ ttl = 15_000, margin = ttl / 10 }: Options): number {
  return margin
}

/** The first thing that the code learns. */
function predictAcquisition({ options, isHeld = false }: Scenario): Observation {
  const { wait = Infinity, abortAfter = Infinity } = options
  if (!isHeld) return ['granted', 0]
  if (wait === 0) return ['LOCK_BUSY', 0]
  const candidates: Observation[] = [
    ['granted', FREE_AT],
    ['LOCK_BUSY', wait],
    ['aborted', abortAfter],
  ]
  return candidates.reduce((first, candidate) => (candidate[1] < first[1] ? candidate : first))
}

/** Runs the code, and records the real outcome. */
async function runScenario({ kind, options, isHeld = false, ending = 'releases' }: Scenario) {
  const { time, locks, runtime, peer, createProcess } = createWorld()
  const scheduler = time.runtime()
  const acquireExclusive = ({ locks: client }: { locks: Locks }): Promise<BaseLease> => {
    if (kind === 'set') return client.acquire(MULTI_LOCK_NAMES)
    return kind === 'permit'
      ? client.semaphore('a', 3).acquire({ permits: 3 })
      : client.acquire('a')
  }
  const toAcquireOptions = ({ abortAfter, ...rest }: Options): AcquireOptions => {
    if (abortAfter === undefined) return rest
    const controller = new AbortController()
    scheduler.after(abortAfter, () => controller.abort('aborted'))
    return { ...rest, signal: controller.signal }
  }
  const observations: Observation[] = []
  const record = (outcome: string): void => void observations.push([outcome, time.now])
  let label: string | undefined

  const runCaller = async (): Promise<void> => {
    try {
      const lease = await KINDS[kind](locks).acquire(toAcquireOptions(options))
      const fencingToken =
        'fencingToken' in lease ? lease.fencingToken : lease.fencingTokens.get('a')
      record('granted')
      lease.signal.addEventListener('abort', () =>
        record((lease.signal.reason as { reason: string }).reason),
      )
      const status = await peer.locks.admin.inspect('a', {
        kind: kind === 'permit' ? 'semaphore' : 'lock',
      })
      label = status?.holders.find((holder) => holder.fencingToken === fencingToken)?.owner.label
      if (ending === 'releases') scheduler.after(HOLD_MS, () => void lease.release().then(record))
      if (ending === 'dies') scheduler.after(HOLD_MS, () => runtime.kill())
      if (ending === 'is stopped') {
        scheduler.after(HOLD_MS, () => runtime.pause())
        scheduler.after(HOLD_MS + PAUSE_MS, () => runtime.resume())
      }
    } catch (error) {
      record(typeof error === 'string' ? error : (error as { code: string }).code)
    }
  }
  if (isHeld) {
    const earlierLease = await (kind === 'set' ? peer.locks.acquire('b') : acquireExclusive(peer))
    scheduler.after(FREE_AT, () => void earlierLease.release())
  }
  void runCaller()
  await time.flush()
  let nextGrantAt = Infinity
  void acquireExclusive(createProcess()).then(() => (nextGrantAt = time.now))
  await time.advance(HORIZON_MS)
  return { observations, label, nextGrantAt }
}

function isWithinTolerance(at: number, from: number, to = from): boolean {
  return at >= from && at <= to + TOLERANCE_MS
}
