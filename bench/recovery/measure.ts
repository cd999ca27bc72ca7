/** Runs one scenario: starts its servers and services, injects the event, and awaits recovery. */
import { setTimeout as sleep } from 'node:timers/promises'
import { hostNow } from '../../harness/clocks/host-clock.ts'
import type { Own } from './deployments.ts'
import type { Library } from './libraries.ts'
import { AvailabilityProbe } from './probe.ts'
import type { Outcome, Sample } from './results.ts'
import type { Scenario } from './scenarios.ts'
import { Service } from './service.ts'

export interface MeasureOptions {
  /** Each runs its own service. They share the servers, and so go through the very same event. */
  readonly libraries: readonly Library[]
  /** How long a service may take to recover after the event. */
  readonly timeoutMs: number
}

const WARM_UP_MS = 1000
/**
 * A service has recovered when, for `STABLE_MS` after the event, every replica got a lock, no
 * call failed, and no lock stalled for `MAX_STABLE_GAP_MS`.
 */
const STABLE_MS = 2000
const MAX_STABLE_GAP_MS = 1000
const CHECK_INTERVAL_MS = 250
/** The limit for starting the servers and for the event itself. */
const SETUP_TIMEOUT_MS = 120_000

/** @throws If a server or a service does not start, or the event cannot be injected. */
export async function measure(scenario: Scenario, options: MeasureOptions): Promise<Sample> {
  const resources: { end(): unknown }[] = []
  const ended = new AbortController()
  const own: Own = (resource) => {
    // After a failure, a server that was still starting must not be left behind.
    if (ended.signal.aborted) void resource.end()
    else resources.push(resource)
    return resource
  }
  const limitMs = SETUP_TIMEOUT_MS + options.timeoutMs
  const timeout = sleep(limitMs, undefined, ended).then(() => {
    throw new Error(`timed out after ${limitMs / 1000} s`)
  })
  try {
    return await Promise.race([runScenario(scenario, options, own), timeout])
  } finally {
    ended.abort()
    for (const resource of resources.toReversed()) await resource.end()
  }
}

async function runScenario(scenario: Scenario, options: MeasureOptions, own: Own): Promise<Sample> {
  const deployment = await scenario.start(own)
  const { url, probes } = deployment
  const { workload } = scenario
  const services = options.libraries.map((library) => own(new Service({ library, url, workload })))
  await Promise.all(services.map((service) => service.start()))
  const probe = own(new AvailabilityProbe(probes))
  await sleep(WARM_UP_MS)
  await deployment.prepare?.(services)

  const startedAt = hostNow()
  await deployment.inject(services)
  const outcomes = await Promise.all(
    services.map((service) => awaitRecovery(service, startedAt, options.timeoutMs)),
  )
  // A service that has not recovered may run much longer, and the machine's noise is not an outage.
  const endedAt = Math.min(...outcomes.map(({ endedAt }) => endedAt))
  return {
    unavailableMs: Math.round(probe.getLongestOutageMs(startedAt, endedAt)),
    outcomes: outcomes.map(({ outcome }) => outcome),
  }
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
      return {
        outcome: { library: service.library, stallMs, hasRecovered, failures },
        endedAt: now,
      }
    }
    await sleep(CHECK_INTERVAL_MS)
  }
}
