/**
 * Runs one test: workers contend for locks while a fault is injected repeatedly. The checkers then
 * examine the whole history, including leftover requests.
 */

import { hostNow, until } from '../../harness/clocks/host-clock.ts'
import type { CheckOptions } from '../../harness/history/checkers/index.ts'
import {
  buildHistory,
  type Event,
  type History,
  type Violation,
} from '../../harness/history/history.ts'
import { WorkerExitedError } from '../../harness/processes/worker-process.ts'
import { createRandom } from '../../harness/random.ts'
import type { Stats, TestResult } from '../report.ts'
import { formatTimeline } from '../timeline.ts'
import { checkInThread } from './check-in-thread.ts'
import { connectToUrl } from './connect-to-url.ts'
import { wasActiveDuringFault } from './fault-effects.ts'
import { probeHandovers } from './handover-probe.ts'
import type { Fault, Prerequisite } from './nemesis.ts'
import { type Endpoint, NO_PROGRESS_MESSAGE, type WorkerClock, WorkerPool } from './worker-pool.ts'
import type { Workload } from './workloads.ts'

/** A test environment: a kind of server and its faults. */
export interface Environment<P extends Deployment = Deployment> {
  readonly name: string
  /** The shortest TTL that the server allows, because faults must outlast a lease. */
  readonly ttlMs: number
  /** How long after its TTL the server may keep a lease, to allow for clock skew. Defaults to 0. */
  readonly lateExpiryMs?: number
  readonly workloads: readonly Workload[]
  /** The fault prerequisites that this environment meets. */
  readonly prerequisites: ReadonlySet<Prerequisite>
  /** Creates the clocks of a worker, if they can be changed. */
  readonly clock?: ((rate?: number) => WorkerClock) | undefined
  /** Whether the workers' wall clocks stand for that of one host, which also expires the leases. */
  readonly isLocal?: boolean
  /** The workers' option `plainKeys`. */
  readonly plainKeys?: string | undefined
  /** Whether a client that locks with `SET NX` contends with the workers. */
  readonly hasPlainClient?: boolean
  /** The server-specific faults, in addition to the process and network faults. */
  readonly faults: readonly Fault<P>[]
  open(fault: Pick<Fault, 'requires'>): Promise<P>
}

/** A running server, or group of servers. */
export interface Deployment {
  /** The server's URL, without a proxy. */
  readonly url: string
  /** Prepares a connection for the next worker. */
  createEndpoint(): Promise<Endpoint>
  /** Heals all faults. Resolves when the server is available again. */
  recover(): Promise<void>
  end(): Promise<void>
}

export interface TestOptions {
  readonly seed: number
  /** The test runs until the fault was injected this often and `seconds` have passed. */
  readonly injections: number
  readonly seconds: number
  /** The command line that starts a worker. */
  readonly program: readonly string[]
  /** Ends the test early, after the current fault is healed. */
  readonly signal?: AbortSignal | undefined
  readonly progress?: ((injections: number) => void) | undefined
  /** Only these checkers are used. Default: all. */
  readonly checkers?: ReadonlySet<string> | undefined
  /**
   * Injects the fault again, up to this many times in total, while the fault has had no effect. For
   * example, a holder that is paused after its last write makes no stale access. Defaults to
   * `injections`.
   */
  readonly maxInjections?: number
  /** Whether Porcupine also checks the history, if Go is installed. */
  readonly usesPorcupine?: boolean | undefined
  /** Called with the whole history unless the verdict is `valid`. */
  readonly saveHistory?: ((result: TestResult, events: readonly Event[]) => void) | undefined
}

const WORKERS = 4
const CONCURRENCY = 2

/** Long time limits, because all processes may share two cores with other programs. */
const LIMITS: Omit<CheckOptions, 'fencedRegisters'> = {
  tickMs: 1000,
  afterSuspendMs: 2000,
  acquireMs: 90_000,
  grantNoticeMs: 10_000,
  releaseMs: 10_000,
  // On a busy machine, a request can time out without any fault. `waitForProgress` still detects a
  // worker that makes no progress at all.
  requestMs: Infinity,
}
/** The requests of killed workers must expire within this time. */
const CLEANUP_TIMEOUT_MS = 60_000

/** The reason why a test stopped early. */
type EarlyStop = { readonly verdict: 'invalid' | 'unknown'; readonly text: string }

export async function runTest<P extends Deployment>(
  environment: Environment<P>,
  fault: Fault<P>,
  options: TestOptions,
): Promise<TestResult> {
  const from = hostNow()
  const { events, fencedRegisters, injections, stopped } = await recordHistory(
    environment,
    fault,
    options,
  )
  const checked = await checkInThread({
    events,
    options: { ...LIMITS, fencedRegisters },
    usesPorcupine: options.usesPorcupine,
  })
  const { history, porcupine } = checked
  const violations = checked.violations.filter(
    ({ checker }) => options.checkers?.has(checker) ?? true,
  )
  const overlaps = violations.filter(({ checker }) => checker === 'exclusion').length
  // Overlapping holders are expected if the fault breaks an assumption. After a restart or a
  // failover, the checker of the lock delay reports those that no limit excuses.
  const broken = violations.filter(
    ({ checker }) => fault.breaks === undefined || checker !== 'exclusion',
  )
  if (stopped?.verdict === 'invalid')
    broken.push({ checker: 'liveness', text: stopped.text, events: [] })
  if (porcupine && fault.breaks === undefined) {
    const { rejected, missed } = porcupine
    for (const name of rejected)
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
  const stats: Stats = { ...countOperations(history), injections, overlaps }
  const result: TestResult = {
    backend: environment.name,
    fault: fault.name,
    ...(fault.breaks === undefined ? {} : { breaks: fault.breaks }),
    seed: options.seed,
    seconds: Math.round((hostNow() - from) / 1000),
    ...decideVerdict(fault, history, stats, broken, stopped),
    stats,
    porcupine,
    violations: broken.map(({ checker, text }) => ({ checker, text })),
    timeline: broken[0] ? formatTimeline(broken[0], history) : [],
  }
  if (result.verdict !== 'valid') options.saveHistory?.(result, events)
  return result
}

function decideVerdict<P>(
  fault: Fault<P>,
  history: History,
  { injections, overlaps, operations }: Stats,
  broken: readonly Violation[],
  stopped: EarlyStop | undefined,
): Pick<TestResult, 'verdict' | 'reason'> {
  const [first] = broken
  if (first) return { verdict: 'invalid', reason: first.text }
  if (stopped) return { verdict: 'unknown', reason: stopped.text }
  if (injections === 0 || operations === 0)
    return { verdict: 'unknown', reason: 'no fault was injected, or no operation ran' }
  if (!(fault.hasEffect ?? wasActiveDuringFault)(history))
    return { verdict: 'unknown', reason: 'the fault affected no process' }
  const reason =
    fault.breaks === undefined
      ? 'no guarantee was violated'
      : `holders overlapped ${overlaps} times, as expected, and all fencing checks passed`
  return { verdict: 'valid', reason }
}

interface Recording {
  readonly events: Event[]
  readonly fencedRegisters: ReadonlySet<string>
  readonly injections: number
  readonly stopped: EarlyStop | undefined
}

async function recordHistory<P extends Deployment>(
  environment: Environment<P>,
  fault: Fault<P>,
  { seed, injections, maxInjections = injections, seconds, program, signal, progress }: TestOptions,
): Promise<Recording> {
  const random = createRandom(seed, environment.name, fault.name)
  const prefix = `verify/${seed}/${process.pid}/`
  let injected = 0
  let stopped: EarlyStop | undefined
  let deployment: P | undefined
  let pool: WorkerPool | undefined
  // Copied rather than pushed, because this many events would exceed the argument limit.
  let events: readonly Event[] = []
  try {
    deployment = await environment.open(fault)
    const { ttlMs, lateExpiryMs, workloads, clock, isLocal = false } = environment
    const { plainKeys, hasPlainClient = false } = environment
    const createEndpoint = deployment.createEndpoint.bind(deployment)
    pool = await WorkerPool.start(WORKERS, {
      program,
      createEndpoint,
      clock,
      isLocal,
      hasPlainClient,
      options: { ttl: ttlMs, plainKeys },
      ttlMs,
      lateExpiryMs,
      prefix,
      workloads,
      concurrency: CONCURRENCY,
      seed,
    })
    await pool.waitForProgress()
    let isSlow = await probeHandovers(pool, injected)
    const end = hostNow() + seconds * 1000
    const needsInjection = (running: WorkerPool): boolean =>
      injected < injections ||
      hostNow() < end ||
      (injected < maxInjections &&
        !(fault.hasEffect ?? wasActiveDuringFault)(buildHistory(running.events())))
    // A further fault could repair the slow client, or would only wait for it again.
    while (!isSlow && needsInjection(pool) && !signal?.aborted) {
      await fault.inject({ pool, random, deployment })
      injected += 1
      progress?.(injected)
      await deployment.recover()
      await pool.waitForProgress()
      isSlow = await probeHandovers(pool, injected)
    }
    pool.recordHealed()
    await pool.waitForProgress()
    await pool.shutDown()
    events = [await countLeaks(deployment.url, prefix)]
  } catch (error) {
    stopped = await classifyError(error, injected, deployment?.url)
    // No fault is injected after this point, and no acquisition started after the last one.
    pool?.recordHealed()
  } finally {
    // Ignore events after this time. Workers may still be running while their files are read one by
    // one, so A's file could lack a release that precedes a grant in B's file: a false overlap.
    const at = hostNow()
    const before = pool?.events().filter((event) => event.at <= at) ?? []
    events = [...events, { kind: 'end', process: 'test', at }, ...before]
    await pool?.end()
    await deployment?.end()
  }
  return {
    events: events.toSorted((a, b) => a.at - b.at),
    fencedRegisters: pool?.registers.fencedRegisters ?? new Set(),
    injections: injected,
    stopped,
  }
}

/**
 * Classifies the error that stopped a test. It is a violation if a worker crashed, or got stuck
 * although the server is available. Any other error is a problem of the test or the server.
 */
async function classifyError(
  error: unknown,
  injected: number,
  url: string | undefined,
): Promise<EarlyStop> {
  const { message } = error as Error
  const suspicious = error instanceof WorkerExitedError || message.includes(NO_PROGRESS_MESSAGE)
  if (!suspicious || url === undefined) return { verdict: 'unknown', text: message }
  try {
    await ping(url)
  } catch (cause) {
    return { verdict: 'unknown', text: (cause as Error).message }
  }
  return {
    verdict: injected > 0 || error instanceof WorkerExitedError ? 'invalid' : 'unknown',
    text: message,
  }
}

/** @throws The backend's error if the server is unavailable. */
async function ping(url: string): Promise<void> {
  const locks = await connectToUrl(url)
  try {
    await locks.admin.inspect('verify')
  } finally {
    await locks.close()
  }
}

/** Counts the requests that remain after all workers have released and orphans have expired. */
async function countLeaks(url: string, prefix: string): Promise<Event> {
  const locks = await connectToUrl(url)
  let entries = NaN
  const countRequests = async (): Promise<number> => {
    entries = 0
    for await (const { holders, waiters } of locks.admin.list(prefix))
      entries += holders.length + waiters.length
    return entries
  }
  try {
    await until(
      async () => (await countRequests()) === 0,
      'an empty queue',
      CLEANUP_TIMEOUT_MS,
      100,
    ).catch(() => {})
  } finally {
    await locks.close()
  }
  return {
    kind: 'leaks',
    process: 'test',
    at: hostNow(),
    entries,
    timers: 0,
    subscriptions: 0,
  }
}

function countOperations({ events }: History): Pick<Stats, 'operations' | 'grants' | 'rejected'> {
  const count = { operations: 0, grants: 0, rejected: 0 }
  for (const event of events) {
    switch (event.kind) {
      case 'granted':
        count.grants += 1
        count.operations += 1
        break
      case 'access':
        if (!event.accepted) count.rejected += 1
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
