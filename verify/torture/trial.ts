/**
 * Runs one trial: workers contend for locks while a fault is injected repeatedly. The checkers then
 * examine the whole history, including leftover requests.
 */
import { connect } from '../../src/connect.ts'
import type { CheckOptions } from '../../harness/history/checkers/index.ts'
import type { Event, History, Violation } from '../../harness/history/history.ts'
import { buildHistory } from '../../harness/history/history.ts'
import type { Figures, Trial } from '../report.ts'
import { timelineOf } from '../timeline.ts'
import { checkInThread } from './check-in-thread.ts'
import { hostNow, until } from '../../harness/clocks/host-clock.ts'
import type { Line, WorkerClock } from './workers.ts'
import { Workers, NEXT_TURNS } from './workers.ts'
import type { Fault, Need } from './nemesis.ts'
import { wasStruck } from './felt.ts'
import { probeHandovers } from './handover-probe.ts'
import { WorkerExitedError } from '../../harness/processes/worker-process.ts'
import { createRandom } from '../../harness/random.ts'
import type { Workload } from './workloads.ts'

/** A test environment: a kind of server and its faults. */
export interface Arena<P extends Place = Place> {
  readonly name: string
  /** The shortest TTL that the server allows, because faults must outlast a lease. */
  readonly ttlMs: number
  readonly workloads: readonly Workload[]
  /** The fault prerequisites that this environment meets. */
  readonly has: ReadonlySet<Need>
  /** Creates the clocks of a worker, if they can be changed. */
  readonly clock?: ((rate?: number) => WorkerClock) | undefined
  /** Whether the workers' wall clocks stand for that of one host, which also expires the leases. */
  readonly isLocal?: boolean
  /** The server-specific faults, in addition to the process and network faults. */
  readonly faults: readonly Fault<P>[]
  open(fault: Pick<Fault, 'needs'>): Promise<P>
}

/** A running server, or group of servers. */
export interface Place {
  /** The server's URL, without a proxy. */
  readonly url: string
  /** Prepares a connection for the next worker. */
  lay(): Promise<Line>
  /** Heals all faults. Resolves when the server is available again. */
  recovers(): Promise<void>
  end(): Promise<void>
}

export interface TrialOptions {
  readonly seed: number
  /** The trial runs until the fault was injected this often and `seconds` have passed. */
  readonly strikes: number
  readonly seconds: number
  /** The command line that starts a worker. */
  readonly program: readonly string[]
  /** Ends the trial early, after the current fault is healed. */
  readonly signal?: AbortSignal | undefined
  readonly progress?: ((strikes: number) => void) | undefined
  /** Only these checkers are used. Default: all. */
  readonly checkers?: ReadonlySet<string> | undefined
  /**
   * Strikes again, up to this many times in total, while the fault has had no effect. For example, a
   * holder that is paused after its last write makes no stale access. Defaults to `strikes`.
   */
  readonly maxStrikes?: number
  /** Whether Porcupine also checks the history, if Go is installed. */
  readonly usesPorcupine?: boolean | undefined
  /** Called with the whole history if a trial did not hold. */
  readonly keep?: ((trial: Trial, events: readonly Event[]) => void) | undefined
}

const WORKERS = 4
const LANES = 2

/** Long time limits, because all processes may share two cores with other programs. */
const BOUNDS: Omit<CheckOptions, 'fencedRegisters'> = {
  tickMs: 1000,
  afterSuspendMs: 2000,
  acquireMs: 90_000,
  grantNoticeMs: 10_000,
  releaseMs: 10_000,
  // On a busy machine, a request can time out without any fault. `goOn` still detects a worker that
  // makes no progress at all.
  requestMs: Infinity,
}
/** The requests of killed workers must expire within this time. */
const TIDY_MS = 60_000

/** The reason why a trial stopped early. */
type Stopped = { readonly promise: 'broken' | 'unknown'; readonly text: string }

export async function trial<P extends Place>(
  arena: Arena<P>,
  fault: Fault<P>,
  options: TrialOptions,
): Promise<Trial> {
  const from = hostNow()
  const {
    events,
    guarded: fencedRegisters,
    strikes,
    stopped,
  } = await recorded(arena, fault, options)
  const checked = await checkInThread({
    events,
    options: { ...BOUNDS, fencedRegisters },
    usesPorcupine: options.usesPorcupine,
  })
  const { history, porcupine } = checked
  const violations = checked.violations.filter(
    ({ checker }) => options.checkers?.has(checker) ?? true,
  )
  const overlaps = violations.filter(({ checker }) => checker === 'exclusion').length
  // Overlapping holders are expected if the fault breaks an assumption.
  const broken = violations.filter(
    ({ checker }) => fault.breaks === undefined || checker !== 'exclusion',
  )
  if (stopped?.promise === 'broken')
    broken.push({ checker: 'liveness', text: stopped.text, events: [] })
  if (porcupine && fault.breaks === undefined) {
    const { refused, missed } = porcupine
    for (const name of refused)
      broken.push({
        checker: 'porcupine',
        text: `"${name}": the history is not linearizable`,
        events: [],
      })
    for (const name of missed)
      broken.push({
        checker: 'porcupine',
        text: `"${name}": an injected violation was not detected`,
        events: [],
      })
  }
  const figures: Figures = { ...counted(history), strikes, overlaps }
  const ended: Trial = {
    backend: arena.name,
    fault: fault.name,
    ...(fault.breaks === undefined ? {} : { breaks: fault.breaks }),
    seed: options.seed,
    seconds: Math.round((hostNow() - from) / 1000),
    ...verdict(fault, history, figures, broken, stopped),
    figures,
    porcupine,
    violations: broken.map(({ checker, text }) => ({ checker, text })),
    timeline: broken[0] ? timelineOf(broken[0], history) : [],
  }
  if (ended.verdict !== 'held') options.keep?.(ended, events)
  return ended
}

function verdict<P>(
  fault: Fault<P>,
  history: History,
  { strikes, overlaps, operations }: Figures,
  broken: readonly Violation[],
  stopped: Stopped | undefined,
): Pick<Trial, 'verdict' | 'why'> {
  const [first] = broken
  if (first) return { verdict: 'violated', why: first.text }
  if (stopped) return { verdict: 'proved nothing', why: stopped.text }
  if (strikes === 0 || operations === 0)
    return { verdict: 'proved nothing', why: 'no fault was injected, or no operation ran' }
  if (!(fault.felt ?? wasStruck)(history))
    return { verdict: 'proved nothing', why: 'the fault affected no process' }
  const why =
    fault.breaks === undefined
      ? 'no guarantee was violated'
      : `holders overlapped ${overlaps} times, as expected, and all fencing checks passed`
  return { verdict: 'held', why }
}

interface Recorded {
  readonly events: Event[]
  readonly guarded: ReadonlySet<string>
  readonly strikes: number
  readonly stopped: Stopped | undefined
}

async function recorded<P extends Place>(
  arena: Arena<P>,
  fault: Fault<P>,
  { seed, strikes, maxStrikes = strikes, seconds, program, signal, progress }: TrialOptions,
): Promise<Recorded> {
  const random = createRandom(seed, arena.name, fault.name)
  const prefix = `verify/${seed}/${process.pid}/`
  let struck = 0
  let stopped: Stopped | undefined
  let place: P | undefined
  let workers: Workers | undefined
  // Copied rather than pushed, because this many events would exceed the argument limit.
  let events: readonly Event[] = []
  try {
    place = await arena.open(fault)
    const { ttlMs, workloads, clock, isLocal = false } = arena
    const lay = place.lay.bind(place)
    workers = await Workers.start(WORKERS, {
      program,
      lay,
      clock,
      isLocal,
      options: { ttl: ttlMs },
      ttlMs,
      prefix,
      workloads,
      lanes: LANES,
      seed,
    })
    await workers.goOn()
    let isSlow = await probeHandovers(workers, struck)
    const end = hostNow() + seconds * 1000
    const needsStrike = (running: Workers): boolean =>
      struck < strikes ||
      hostNow() < end ||
      (struck < maxStrikes && !(fault.felt ?? wasStruck)(buildHistory(running.events())))
    // A further fault could repair the slow client, or would only wait for it again.
    while (!isSlow && needsStrike(workers) && !signal?.aborted) {
      await fault.strike({ workers, random, place })
      struck += 1
      progress?.(struck)
      await place.recovers()
      await workers.goOn()
      isSlow = await probeHandovers(workers, struck)
    }
    workers.healed()
    await workers.goOn()
    await workers.leaves()
    events = [await residue(place.url, prefix)]
  } catch (error) {
    stopped = await stoppedBy(error, struck, place?.url)
    // No fault is injected after this point, and no acquisition started after the last one.
    workers?.healed()
  } finally {
    // Ignore events after this time. Workers may still be running while their files are read one by
    // one, so A's file could lack a release that precedes a grant in B's file: a false overlap.
    const at = hostNow()
    const before = workers?.events().filter((event) => event.at <= at) ?? []
    events = [...events, { kind: 'end', process: 'trial', at }, ...before]
    await workers?.end()
    await place?.end()
  }
  return {
    events: events.toSorted((a, b) => a.at - b.at),
    guarded: workers?.registers.guarded ?? new Set(),
    strikes: struck,
    stopped,
  }
}

/**
 * Classifies the error that stopped a trial. It is a violation if a worker crashed, or got stuck
 * although the server is available. Any other error is a problem of the trial or the server.
 */
async function stoppedBy(
  error: unknown,
  struck: number,
  url: string | undefined,
): Promise<Stopped> {
  const { message } = error as Error
  const suspicious = error instanceof WorkerExitedError || message.includes(NEXT_TURNS)
  if (!suspicious || url === undefined) return { promise: 'unknown', text: message }
  try {
    await answers(url)
  } catch (cause) {
    return { promise: 'unknown', text: (cause as Error).message }
  }
  return {
    promise: struck > 0 || error instanceof WorkerExitedError ? 'broken' : 'unknown',
    text: message,
  }
}

/** @throws The backend's error if the server is unavailable. */
async function answers(url: string): Promise<void> {
  const locks = connect(url)
  try {
    await locks.inspect('verify')
  } finally {
    await locks.close()
  }
}

/** Counts the requests that remain after all workers have released and orphans have expired. */
async function residue(url: string, prefix: string): Promise<Event> {
  const locks = connect(url)
  let entries = NaN
  const left = async (): Promise<number> => {
    entries = 0
    for await (const { holders, waiters } of locks.list(prefix))
      entries += holders.length + waiters.length
    return entries
  }
  try {
    await until(async () => (await left()) === 0, 'an empty queue', TIDY_MS, 100).catch(() => {})
  } finally {
    await locks.close()
  }
  return {
    kind: 'leaks',
    process: 'trial',
    at: hostNow(),
    entries,
    timers: 0,
    subscriptions: 0,
  }
}

function counted({ events }: History): Pick<Figures, 'operations' | 'grants' | 'refused'> {
  const count = { operations: 0, grants: 0, refused: 0 }
  for (const event of events) {
    switch (event.kind) {
      case 'granted':
        count.grants += 1
        count.operations += 1
        break
      case 'access':
        if (!event.accepted) count.refused += 1
        count.operations += 1
        break
      case 'deadline':
      case 'released':
        count.operations += 1
        break
      default:
        break
    }
  }
  return count
}
