/**
 * Tests every two options of a lease together, on every kind of lock, and compares the outcome with a model of `docs/locking.md`.
 *
 * Some code asks for a lock with two options, and another process waits for the whole lock. The model says what the code learns and when,
 * and at which time the other process gets the lock.
 */
import { expect, test } from 'vitest'
import type { AcquireOptions, BaseLease, Lockable, Locks } from '../../src/index.ts'
import { createWorld } from '../core/helpers.ts'

/** A lock on several names is granted when the last name is. */
const SET = ['a', 'b']

const KINDS = {
  mutex: (locks: Locks) => locks.mutex('a'),
  reader: (locks: Locks) => locks.readWriteLock('a').readLock(),
  writer: (locks: Locks) => locks.readWriteLock('a').writeLock(),
  permit: (locks: Locks) => locks.semaphore('a', 3),
  set: (locks: Locks) => ({ acquire: (options?: AcquireOptions) => locks.acquire(SET, options) }),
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
const SETTINGS: readonly Options[] = [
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
const STOPPED_MS = 40_000
const HORIZON_MS = 60_000
/** The largest delay of timers and messages. */
const SOON_MS = 60

interface Play {
  readonly kind: Kind
  readonly asked: Options
  /** Another process holds the lock when the code asks. */
  readonly isHeld?: boolean
  readonly ending?: 'releases' | 'dies' | 'is stopped' | 'stays'
}

type Told = readonly [what: string, at: number]

interface Promised {
  readonly told: readonly Told[]
  /** The label that other processes see. */
  readonly label?: string | undefined
  readonly nextFrom: number
  readonly nextTo?: number
}

test.each(Object.keys(KINDS) as Kind[])(
  'any two options of a %s keep what the reference promises',
  async (kind) => {
    const broken: unknown[] = []
    for (const play of plays(kind)) {
      const right = promised(play)
      const { told, label, nextAt } = await played(play)
      const { nextFrom, nextTo = nextFrom } = right
      const isRight =
        told.length === right.told.length &&
        told.every(
          ([what, at], index) =>
            what === right.told[index]![0] && isSoon(at, right.told[index]![1]),
        ) &&
        label === right.label &&
        (nextFrom === Infinity ? nextAt === Infinity : isSoon(nextAt, nextFrom, nextTo))
      if (!isRight) broken.push({ play, told, label, nextAt, right })
    }
    expect(broken).toEqual([])
  },
)

function* plays(kind: Kind): Generator<Play> {
  for (const [index, one] of SETTINGS.entries())
    for (const other of SETTINGS.slice(index + 1)) {
      const asked = { ...one, ...other }
      if (Object.keys(asked).length < 2) continue
      for (const ending of ['releases', 'dies', 'is stopped', 'stays'] as const)
        yield { kind, asked, ending }
      yield { kind, asked, isHeld: true }
    }
}

/** The outcome that `docs/locking.md` promises. */
function promised(play: Play): Promised {
  const { asked, ending = 'releases' } = play
  const [answer, at] = answered(play)
  const freeAt = play.isHeld ? FREE_AT : 0
  if (answer !== 'granted') return { told: [[answer, at]], nextFrom: freeAt }

  const { ttl = 30_000, maxHold = Infinity, label } = asked
  const endsAt = ending === 'stays' ? Infinity : at + HOLD_MS
  const lostAt = at + maxHold
  const told: Told[] = [['granted', at]]
  const next = (nextFrom: number, nextTo = nextFrom): Promised => ({
    told,
    label,
    nextFrom: Math.max(nextFrom, freeAt),
    nextTo: Math.max(nextTo, freeAt),
  })
  if (lostAt < endsAt) {
    told.push(['max-hold', lostAt])
    if (ending === 'releases') told.push(['lost', endsAt])
    return next(lostAt + marginOf(asked))
  }
  if (ending === 'releases') {
    told.push(['released', endsAt])
    return next(endsAt)
  }
  if (ending === 'is stopped')
    told.push([maxHold < ttl ? 'max-hold' : 'expired', endsAt + STOPPED_MS])
  // The last renewal was at any time of the hold, and the lease ends a ttl after it.
  return ending === 'stays' ? next(Infinity) : next(at + ttl, endsAt + ttl)
}

function marginOf({ ttl = 30_000, margin = ttl / 10 }: Options): number {
  return margin
}

/** The first thing that the code learns. */
function answered({ asked, isHeld = false }: Play): Told {
  const { wait = Infinity, abortAfter = Infinity } = asked
  if (!isHeld) return ['granted', 0]
  if (wait === 0) return ['LOCK_HELD', 0]
  const answers: Told[] = [
    ['granted', FREE_AT],
    ['WAIT_TIMEOUT', wait],
    ['aborted', abortAfter],
  ]
  return answers.reduce((first, each) => (each[1] < first[1] ? each : first))
}

/** Runs the code, and records the real outcome. */
async function played({ kind, asked, isHeld = false, ending = 'releases' }: Play) {
  const { time, locks, runtime, peer, createProcess } = createWorld()
  const stage = time.runtime()
  const whole = ({ locks: their }: { locks: Locks }): Promise<BaseLease> => {
    if (kind === 'set') return their.acquire(SET)
    return kind === 'permit' ? their.semaphore('a', 3).acquire({ permits: 3 }) : their.acquire('a')
  }
  const optionsOf = ({ abortAfter, ...rest }: Options): AcquireOptions => {
    if (abortAfter === undefined) return rest
    const controller = new AbortController()
    stage.after(abortAfter, () => controller.abort('aborted'))
    return { ...rest, signal: controller.signal }
  }
  const told: Told[] = []
  const tell = (what: string): void => void told.push([what, time.now])
  let label: string | undefined

  const code = async (): Promise<void> => {
    try {
      const lease = await KINDS[kind](locks).acquire(optionsOf(asked))
      const fencingToken =
        'fencingToken' in lease ? lease.fencingToken : lease.fencingTokens.get('a')
      tell('granted')
      lease.signal.addEventListener('abort', () =>
        tell((lease.signal.reason as { reason: string }).reason),
      )
      const view = await peer.locks.inspect('a', {
        kind: kind === 'permit' ? 'semaphore' : 'lock',
      })
      label = view?.holders.find((each) => each.fencingToken === fencingToken)?.owner.label
      if (ending === 'releases') stage.after(HOLD_MS, () => void lease.release().then(tell))
      if (ending === 'dies') stage.after(HOLD_MS, () => runtime.kill())
      if (ending === 'is stopped') {
        stage.after(HOLD_MS, () => runtime.pause())
        stage.after(HOLD_MS + STOPPED_MS, () => runtime.resume())
      }
    } catch (error) {
      tell(typeof error === 'string' ? error : (error as { code: string }).code)
    }
  }
  if (isHeld) {
    const before = await (kind === 'set' ? peer.locks.acquire('b') : whole(peer))
    stage.after(FREE_AT, () => void before.release())
  }
  void code()
  await time.flush()
  let nextAt = Infinity
  void whole(createProcess()).then(() => (nextAt = time.now))
  await time.advance(HORIZON_MS)
  return { told, label, nextAt }
}

function isSoon(at: number, from: number, to = from): boolean {
  return at >= from && at <= to + SOON_MS
}
