/**
 * Converts this process's lock and job events into metrics, which `otel.ts` and `prometheus.ts`
 * export through their libraries.
 */

import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import {
  acquireTracingChannel,
  campaignFailureChannel,
  type CampaignStatus,
  campaignStatusChannel,
  type HoldfastEvents,
  type JobEvent,
  leaderFailureChannel,
  type LockEventFields,
  type UnboundedHold,
  unboundedHoldChannel,
} from '../core/lease/events.ts'
import type { LossReason } from '../errors/errors.ts'
import type { Locks } from '../locks.ts'
import { checkFunction, checkOptionNames } from '../validation/validate.ts'
import { ServerJobs } from './server-jobs.ts'

/** Metric labels. Jobs and campaigns have their name, and locks have `group` and `kind`. */
export interface Labels {
  /** Not `job`, which Prometheus sets to the name of the scrape target. */
  readonly job_name?: string
  readonly election?: string
  readonly group?: string
  /** The kind of queue: `lock`, `semaphore` or `election`. */
  readonly kind?: string
  readonly outcome?: 'acquired' | 'busy' | 'shed' | 'timeout' | 'aborted' | 'error'
  readonly error?: string
  readonly reason?: string
  /** The status of a job, as in `holdfast ls`. */
  readonly status?: string
}

export interface MetricDefinition {
  /** The metric's name in OpenTelemetry's dotted notation. */
  readonly name: string
  /**
   * The instrument type. A recorded value is added to a gauge or counter. An observable is a gauge
   * that is read at each collection.
   */
  readonly type: 'histogram' | 'gauge' | 'counter' | 'observable'
  readonly unit: string
  readonly description: string
}

const METRICS = {
  waitTime: ['lock.wait_time', 'histogram', 's', 'How long callers waited for a lock'],
  useTime: ['lock.use_time', 'histogram', 's', 'How long locks were held'],
  held: ['lock.held.count', 'gauge', '{lock}', 'Locks that this process holds'],
  oldestHold: [
    'lock.oldest_hold',
    'observable',
    's',
    'The age of the oldest hold without a maxHold in this process, or 0',
  ],
  waiting: ['lock.pending_requests', 'gauge', '{request}', 'Callers that are waiting for a lock'],
  renewals: ['lock.renewals', 'counter', '{renewal}', 'Renewals that the server confirmed'],
  losses: ['lock.losses', 'counter', '{loss}', 'Leases that were lost'],
  serverFailures: [
    'server.failures',
    'counter',
    '{failure}',
    'How often the server failed a waiter, a holder or a reading of the jobs',
  ],
  leaders: [
    'leader.transitions',
    'counter',
    '{transition}',
    'How often this process became the leader',
  ],
  leaderStatus: ['leader.status', 'observable', '{leader}', 'Whether this process is the leader'],
  leaderFailures: ['leader.failures', 'counter', '{term}', 'Terms in which onStartedLeading threw'],
  jobLastSuccess: [
    'job.last_success.timestamp',
    'observable',
    's',
    'The Unix time of the latest success of a job that this process knows of, or 0',
  ],
  jobPaused: [
    'job.paused.timestamp',
    'observable',
    's',
    'The Unix time at which an operator paused a job, or 0 if it is not paused',
  ],
  jobStatus: ['job.status', 'observable', '{job}', '1 for the status that a job has on the server'],
  jobRunning: ['job.running', 'gauge', '{run}', 'Whether this process is running a job'],
  jobFailures: ['job.failures', 'counter', '{attempt}', 'Attempts of a job that threw or crashed'],
} as const

type MetricRecorder = (value: number, labels: Labels) => void
type Sample = readonly [value: number, labels: Labels]
/** The current value of each series of a metric, by a key that identifies its labels. */
export type Samples = ReadonlyMap<string, Sample>
type MetricRecorders = {
  readonly [K in keyof typeof METRICS]: (typeof METRICS)[K][1] extends 'observable'
    ? Observable
    : MetricRecorder
}

/** Creates the instruments of one metrics library. */
interface MetricFactory {
  createRecorder(metric: MetricDefinition): MetricRecorder
  /** A series has ended when `collect` no longer returns it. */
  createObservable(metric: MetricDefinition, collect: () => Samples): void
}

/** A gauge that is read at each collection. */
class Observable {
  readonly #readersByKey = new Map<string, () => readonly Sample[]>()
  readonly #groupReaders: (() => readonly Sample[])[] = []

  /** Sets the function that returns the value of one series. */
  observe(read: () => number, labels: Labels): void {
    this.#readersByKey.set(JSON.stringify(labels), () => [[read(), labels]])
  }

  /** Adds a function that returns series which come and go. They replace those of `observe`. */
  observeAll(read: () => readonly Sample[]): void {
    this.#groupReaders.push(read)
  }

  collect(): Samples {
    const samples = [...this.#readersByKey.values(), ...this.#groupReaders].flatMap((read) =>
      read(),
    )
    return new Map(samples.map((sample) => [JSON.stringify(sample[1]), sample]))
  }
}

export function createMetricRecorders(factory: MetricFactory): MetricRecorders {
  const meters = Object.entries(METRICS).map(([key, [name, type, unit, description]]) => {
    const metric = { name: `holdfast.${name}`, type, unit, description }
    if (type !== 'observable') return [key, factory.createRecorder(metric)]
    const observable = new Observable()
    factory.createObservable(metric, () => observable.collect())
    return [key, observable]
  })
  return Object.fromEntries(meters) as MetricRecorders
}

/** Options for `instrument()` in `holdfast/otel` and `holdfast/prometheus`. */
export interface MeasureOptions {
  /**
   * Maps a lock name to the `group` label. Lock names are not used as labels, because their
   * cardinality is unbounded. If the function throws, the group is `'other'`.
   *
   * @defaultValue The part of the name before the first `:` or `/`. After 100 distinct groups, new
   *   ones are reported as `'other'`.
   */
  readonly group?: ((name: string) => string) | undefined
  /**
   * A client through which the status of all jobs with its prefix is read from the server, and
   * exported as `holdfast.job.status`. The alerts for jobs need it, in one service for each prefix.
   * It includes jobs that no instrumented process runs, such as those of `holdfast run --cron`.
   *
   * A collection starts a reading about once a minute, and reports the previous one. It never waits
   * for the server. A reading that fails counts in `holdfast.server.failures`.
   *
   * @defaultValue none
   */
  readonly locks?: Locks | undefined
}

/** Bounds label cardinality: monitoring systems keep one time series per group. */
const MAX_GROUPS = 100
/** Bounds label cardinality if the names of jobs or elections are generated, as one per tenant. */
const MAX_NAMES = 1000

/** The reasons of `holdfast:lost`. A lease that was released is not lost. */
const LOSS_REASONS: LossReason[] = ['expired', 'not-found', 'force-released', 'max-hold', 'closed']

/**
 * Records every lock and job event of this process in `meters`.
 *
 * @returns A function that stops recording.
 */
export function startRecordingMetrics(
  meters: MetricRecorders,
  options: MeasureOptions = {},
): () => void {
  checkOptionNames(options, new Set(['group', 'locks']))
  const { group = createPrefixGrouper(), locks } = options
  checkFunction(group, 'group')
  const getLabels = ({ lockName, kind }: LockEventFields): Labels => ({
    group: resolveGroup(group, lockName),
    kind,
  })

  const countServerFailure = (): void => meters.serverFailures(1, {})
  if (locks !== undefined)
    observeJobs(
      meters,
      new ServerJobs(locks, { maxJobs: MAX_NAMES, onFailure: countServerFailure }),
    )
  // Adding 0 creates the series, so that the first failure is an increase.
  meters.serverFailures(0, {})

  const createCounters = createCounterInitializer(meters)
  const jobs = new JobMetrics(meters)
  const campaigns = new CampaignMetrics(meters.leaderStatus)
  const oldestHolds = new OldestHolds(meters.oldestHold)
  const addHold = (hold: UnboundedHold): void => oldestHolds.add(hold, getLabels(hold))
  /** The IDs of held leases. A lost lease also emits `release`, and must not be counted twice. */
  const held = new Set<number>()
  const handleLeaseEnd = (event: HoldfastEvents['holdfast:release' | 'holdfast:lost']): void => {
    oldestHolds.remove(event.leaseId)
    if (!held.delete(event.leaseId)) return
    meters.held(-1, getLabels(event))
    meters.useTime(event.heldMs / 1000, getLabels(event))
    if (event.kind === 'lock') jobs.handleLeaseEnd(event.lockName)
  }

  const listeners: { [E in keyof HoldfastEvents]?: (event: HoldfastEvents[E]) => void } = {
    'holdfast:acquire': (event) => {
      const labels = getLabels(event)
      meters.waitTime(event.waitedMs / 1000, { ...labels, outcome: 'acquired' })
      // This process does not learn when a detached lease ends.
      if (event.detached) return
      held.add(event.leaseId)
      meters.held(1, labels)
      if (event.kind === 'election') meters.leaders(1, labels)
    },
    'holdfast:acquire-failed': (event) => {
      const { outcome } = event
      const error = outcome === 'error' ? { error: event.code } : {}
      meters.waitTime(event.waitedMs / 1000, { ...getLabels(event), outcome, ...error })
    },
    'holdfast:renew': (event) => meters.renewals(1, getLabels(event)),
    // These reveal an outage in which no call fails, as for a leader and its standbys.
    'holdfast:unavailable': countServerFailure,
    'holdfast:suspended': countServerFailure,
    'holdfast:lost': (event) => {
      meters.losses(1, { ...getLabels(event), reason: event.reason })
      handleLeaseEnd(event)
    },
    'holdfast:release': handleLeaseEnd,
    'holdfast:job': (event) => jobs.handleEvent(event),
  }
  /**
   * The pending acquisitions that the `waiting` gauge has counted. Only these decrement it when
   * they end, because one that began before recording started would make the gauge negative.
   */
  const waiting = new Set<LockEventFields>()
  const acquisitionTracer = {
    start(call: LockEventFields) {
      waiting.add(call)
      const labels = getLabels(call)
      meters.waiting(1, labels)
      createCounters(labels)
    },
    asyncEnd(call: LockEventFields) {
      if (waiting.delete(call)) meters.waiting(-1, getLabels(call))
    },
  }
  const all = Object.entries({
    ...listeners,
    [unboundedHoldChannel.name]: addHold,
    [campaignFailureChannel.name]: (name: string) => campaigns.handleFailure(name),
    [leaderFailureChannel.name]: (term: LockEventFields) =>
      meters.leaderFailures(1, getLabels(term)),
  }) as [string, (event: unknown) => void][]
  for (const [channel, listener] of all) subscribe(channel, listener)
  acquireTracingChannel.subscribe(acquisitionTracer as never)
  return () => {
    for (const [channel, listener] of all) unsubscribe(channel, listener)
    acquireTracingChannel.unsubscribe(acquisitionTracer as never)
  }
}

/**
 * Returns a function that creates the counters of a group at 0, once. Prometheus finds no increase
 * in a series whose first sample is 1, so the counters begin with the first call, before its grant.
 */
function createCounterInitializer(meters: MetricRecorders): (labels: Labels) => void {
  const knownKeys = new Set<string>()
  return (labels) => {
    const key = `${labels.kind}:${labels.group}`
    if (knownKeys.has(key)) return
    knownKeys.add(key)
    meters.renewals(0, labels)
    for (const reason of LOSS_REASONS) meters.losses(0, { ...labels, reason })
    if (labels.kind !== 'election') return
    meters.leaders(0, labels)
    meters.leaderFailures(0, labels)
  }
}

/** Reports what the server knows of jobs. A pause shares its metric with this process's own jobs. */
function observeJobs(meters: MetricRecorders, jobs: ServerJobs): void {
  // A series without labels tells a server that has no jobs from a service that lacks `locks`.
  meters.jobStatus.observe(() => 0, {})
  meters.jobStatus.observeAll(() =>
    jobs.collect().map(({ name, status }) => [1, { job_name: name, status }]),
  )
  meters.jobPaused.observeAll(() =>
    jobs
      .collect()
      .map(({ name, pause }) => [toUnixSeconds(pause?.requestedAt), { job_name: name }]),
  )
}

function toUnixSeconds(date: Date | undefined): number {
  return (date?.getTime() ?? 0) / 1000
}

/** Reads the age of each hold at collection time, because a long `ttl` makes renewals too rare. */
class OldestHolds {
  readonly #gauge: Observable
  readonly #groupsByLabels = new Map<string, Map<number, UnboundedHold>>()
  readonly #groupsByLeaseId = new Map<number, Map<number, UnboundedHold>>()

  constructor(gauge: Observable) {
    this.#gauge = gauge
  }

  add(hold: UnboundedHold, labels: Labels): void {
    const key = `${labels.kind}:${labels.group}`
    const group = this.#groupsByLabels.get(key) ?? this.#createGroup(key, labels)
    group.set(hold.leaseId, hold)
    this.#groupsByLeaseId.set(hold.leaseId, group)
  }

  remove(leaseId: number): void {
    this.#groupsByLeaseId.get(leaseId)?.delete(leaseId)
    this.#groupsByLeaseId.delete(leaseId)
  }

  #createGroup(key: string, labels: Labels): Map<number, UnboundedHold> {
    const group = new Map<number, UnboundedHold>()
    this.#groupsByLabels.set(key, group)
    const readSeconds = (): number =>
      [...group.values()].reduce((maxMs, hold) => Math.max(maxMs, hold.readHeldMs()), 0) / 1000
    this.#gauge.observe(readSeconds, labels)
    return group
  }
}

/**
 * Reports who leads, like `leader_election_master_status` of Kubernetes. Only campaigns count,
 * because an election that is `run` for one term is not meant to always have a leader.
 */
class CampaignMetrics {
  /** These stay at 0, because a campaign that fails at once would otherwise never be collected. */
  readonly #failedNames = new Set<string>()

  constructor(gauge: Observable) {
    gauge.observeAll(() => this.#read())
  }

  handleFailure(name: string): void {
    if (this.#failedNames.size < MAX_NAMES) this.#failedNames.add(name)
  }

  #read(): Sample[] {
    const statuses: CampaignStatus[] = []
    campaignStatusChannel.publish(statuses)
    // Leaders come first, so that the limit does not make an election appear to have none.
    const ledNames = new Set(statuses.filter(({ isLeader }) => isLeader).map(({ name }) => name))
    const names = new Set([...ledNames, ...statuses.map(({ name }) => name), ...this.#failedNames])
    return [...names]
      .slice(0, MAX_NAMES)
      .map((election) => [Number(ledNames.has(election)), { election }])
  }
}

/** Jobs are labelled by name, because in a group one job's success would mask another's failure. */
class JobMetrics {
  readonly #meters: MetricRecorders
  readonly #lastSuccessAtByName = new Map<string, number>()
  readonly #runningNames = new Set<string>()

  constructor(meters: MetricRecorders) {
    this.#meters = meters
  }

  handleEvent({ lockName: name, type, lastSuccessAt, dueAt, pausedAt }: JobEvent): void {
    const meters = this.#meters
    const knownAt = this.#lastSuccessAtByName.get(name)
    const isTracked = knownAt !== undefined || this.#lastSuccessAtByName.size < MAX_NAMES
    const labels = { job_name: isTracked ? name : 'other' }
    // Adding 0 creates the series, so that the first failure is an increase.
    meters.jobFailures(Number(type === 'failed'), labels)
    if (!isTracked) return
    // An event may know less than an earlier one: after a removal, or from another client.
    const latestAt = Math.max(knownAt ?? 0, toUnixSeconds(lastSuccessAt))
    this.#lastSuccessAtByName.set(name, latestAt)
    meters.jobLastSuccess.observe(() => latestAt, labels)
    // Without a due time, this process has not reached the server, and knows of no pause.
    if (dueAt) meters.jobPaused.observe(() => toUnixSeconds(pausedAt), labels)
    const isNewRun = type === 'started' && !this.#runningNames.has(name)
    if (isNewRun) this.#runningNames.add(name)
    meters.jobRunning(Number(isNewRun), labels)
  }

  /** A run ends with its lease, because a success that the server never confirms has no event. */
  handleLeaseEnd(name: string): void {
    if (this.#runningNames.delete(name)) this.#meters.jobRunning(-1, { job_name: name })
  }
}

/**
 * Calls the user's `group` function, and returns `'other'` if it throws. This runs in a
 * `diagnostics_channel` subscriber, where an error would become an uncaught exception.
 */
function resolveGroup(group: (name: string) => string, name: string): string {
  try {
    return group(name)
  } catch {
    return 'other'
  }
}

function createPrefixGrouper(): (name: string) => string {
  const known = new Set<string>()
  return (name) => {
    const [group = ''] = name.split(/[:/]/, 1)
    if (!known.has(group) && known.size >= MAX_GROUPS) return 'other'
    known.add(group)
    return group
  }
}
