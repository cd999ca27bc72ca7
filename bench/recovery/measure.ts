/** Runs one scenario: starts its servers and services, injects the event, and awaits recovery. */

import { setTimeout as sleep } from 'node:timers/promises'
import { hostNow } from '../../test/harness/clocks/host-clock.ts'
import type { Own } from './deployments.ts'
import type { Library } from './libraries.ts'
import { AvailabilityProbe } from './probe.ts'
import type { Outcome, Sample } from './results.ts'
import type { RunningScenario, Scenario } from './scenarios.ts'
import { Service } from './service.ts'

export interface MeasureOptions {
  /** Each runs its own service. They share the servers, and so go through the very same event. */
  readonly libraries: readonly Library[]
  /** How much longer than the longest TTL a service may take to recover after the event. */
  readonly graceMs: number
}

const WARM_UP_MS = 1000
/**
 * A service has recovered when, for `STABLE_MS` after the event, every replica got a lock, no
 * call failed, and no lock stalled for `MAX_STABLE_GAP_MS`.
 */
const STABLE_MS = 2000
const MAX_STABLE_GAP_MS = 1000
const CHECK_INTERVAL_MS = 250
/** The limit for starting the servers and processes, and another one for the event itself. */
const PHASE_TIMEOUT_MS = 60_000

/** Settles when the last measurement in line has started its servers and processes. */
let lastSetup: Promise<unknown> = Promise.resolve()

/**
 * Measures one round. Several may run at once, but they take turns to start their servers and
 * processes, because simultaneous starts would use up the CPU and stall the other measurements.
 *
 * @throws If a server or a service does not start, or the event cannot be injected.
 */
export async function measure(scenario: Scenario, options: MeasureOptions): Promise<Sample> {
  const resources: { end(): unknown }[] = []
  const ended = new AbortController()
  const own: Own = (resource) => {
    // After a failure, a server that was still starting must not be left behind.
    if (ended.signal.aborted) void resource.end()
    else resources.push(resource)
    return resource
  }
  const limit = <T>(phase: Promise<T>, limitMs: number): Promise<T> => {
    const timeout = sleep(limitMs, undefined, ended).then(() => {
      throw new Error(`timed out after ${limitMs / 1000} s`)
    })
    return Promise.race([phase, timeout])
  }
  try {
    const setup = lastSetup.then(() => limit(setUp(scenario, options, own), PHASE_TIMEOUT_MS))
    // The next line reports a failure, which must not affect the next measurement.
    lastSetup = setup.catch(() => {})
    const { running, services } = await setup
    const timeoutMs = Math.max(...services.map(({ ttlMs }) => ttlMs)) + options.graceMs
    const sample = runEvent({ running, services, timeoutMs }, own)
    return await limit(sample, PHASE_TIMEOUT_MS + timeoutMs)
  } finally {
    ended.abort()
    for (const resource of resources.toReversed()) await resource.end()
  }
}

interface Setup {
  readonly running: RunningScenario
  readonly services: readonly Service[]
}

async function setUp(scenario: Scenario, { libraries }: MeasureOptions, own: Own): Promise<Setup> {
  const running = await scenario.start(own)
  const { workload } = scenario
  const services = libraries.map((library) =>
    own(new Service({ library, url: running.url, workload })),
  )
  for (const service of services) await service.launch()
  return { running, services }
}

async function runEvent(
  { running, services, timeoutMs }: Setup & { readonly timeoutMs: number },
  own: Own,
): Promise<Sample> {
  await Promise.all(services.map((service) => service.start()))
  const probe = own(new AvailabilityProbe(running.probes, running.replyDelayMs))
  await sleep(WARM_UP_MS)
  await running.prepare?.(services)

  const startedAt = hostNow()
  await running.inject(services)
  const recoveries = services.map((service) => awaitRecovery(service, startedAt, timeoutMs))
  const measureOutage = async (): Promise<number> => {
    // Another service may run much longer, and the machine's noise in that time is not an outage.
    const { endedAt } = await Promise.race(recoveries)
    probe.end()
    return Math.round(probe.getLongestOutageMs(startedAt, endedAt))
  }
  const [unavailableMs, results] = await Promise.all([
    measureOutage(),
    Promise.all(recoveries),
    running.repair?.(),
  ])
  return { unavailableMs, outcomes: results.map(({ outcome }) => outcome) }
}

/** Ends the service as soon as it has recovered, or after the timeout. */
async function awaitRecovery(
  service: Service,
  startedAt: number,
  timeoutMs: number,
): Promise<{ outcome: Outcome; endedAt: number }> {
  const timeoutAt = hostNow() + timeoutMs
  await sleep(STABLE_MS)
  for (;;) {
    const now = hostNow()
    await service.collect()
    const since = now - STABLE_MS
    const hasRecovered =
      service.isActive(since) &&
      service.getLongestStallMs(since, now) < MAX_STABLE_GAP_MS &&
      Object.keys(service.countFailures(since, now)).length === 0
    if (hasRecovered || now >= timeoutAt) {
      service.end()
      const stallMs = Math.round(service.getLongestStallMs(startedAt, now))
      const failures = service.countFailures(startedAt, now)
      const { library, ttlMs } = service
      return { outcome: { library, ttlMs, stallMs, hasRecovered, failures }, endedAt: now }
    }
    await sleep(CHECK_INTERVAL_MS)
  }
}
