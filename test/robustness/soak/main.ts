/**
 * Soak test: runs a mixed workload against Redis and etcd, on servers that this command starts, and
 * checks that memory, connections, timers and keys do not grow.
 *
 *   npm run soak                             both backends concurrently, for 30 minutes
 *   npm run soak -- --backend etcd           one backend
 *   npm run soak -- --duration 2h            the duration of the load; at least 12s
 *   npm run soak -- --rate 50                scenarios per second in each client; default 10
 *   npm run soak -- --skip-expiry            do not wait for the server to become empty at the end,
 *                                            which takes up to six minutes
 *   npm run soak -- --json                   print all samples as JSON, and the progress to stderr
 *
 * Exit codes: 0 if the test passed; 1 after a leak, an unexpected error or overlapping holders; 2
 * if a server did not start; 64 for invalid arguments; 130 if interrupted.
 */

import { parseDuration } from '../../../src/validation/duration.ts'
import { parseScriptArgs } from '../../harness/processes/parse-script-args.ts'
import { formatResult } from './report.ts'
import type { SoakResult } from './result.ts'
import { MIN_DURATION_MS, createSchedule } from './schedule.ts'
import { BACKEND_NAMES, type BackendName } from './servers.ts'
import { soak } from './soak.ts'

const MAX_RATE = 1000

const { values } = parseScriptArgs(import.meta.url, {
  options: {
    backend: { type: 'string', default: BACKEND_NAMES.join() },
    duration: { type: 'string', default: '30m' },
    rate: { type: 'string', default: '10' },
    'skip-expiry': { type: 'boolean', default: false },
    json: { type: 'boolean', default: false },
  },
})

function exitWithUsageError(message: string): never {
  console.error(message)
  process.exit(64)
}

function parseBackends(list: string): BackendName[] {
  return [...new Set(list.split(','))].map(
    (name) =>
      BACKEND_NAMES.find((known) => known === name) ??
      exitWithUsageError(`--backend is '${name}'; use ${BACKEND_NAMES.join(' or ')}`),
  )
}

function parseDurationMs(duration: string): number {
  try {
    const durationMs = parseDuration(duration, '--duration')
    if (durationMs >= MIN_DURATION_MS) return durationMs
  } catch {
    // The library's message suggests a plain number, which this option does not accept.
  }
  return exitWithUsageError(
    `--duration is '${duration}'; use ${MIN_DURATION_MS / 1000}s or more, with a unit, such as 30m`,
  )
}

function parseRate(value: string): number {
  const rate = Number(value)
  if (rate >= 1 && rate <= MAX_RATE) return rate
  return exitWithUsageError(`--rate is '${value}'; use a number from 1 to ${MAX_RATE}`)
}

function getExitCode(results: readonly SoakResult[]): number {
  const outcomes = new Set(results.map(({ outcome }) => outcome))
  if (outcomes.has('interrupted')) return 130
  if (outcomes.has('failed')) return 1
  return outcomes.has('not started') ? 2 : 0
}

const backends = parseBackends(values.backend)
const schedule = createSchedule(parseDurationMs(values.duration), parseRate(values.rate))
const log = values.json ? console.error : console.log

const interruption = new AbortController()
// `on` instead of `once`: npm forwards Ctrl-C, and a second signal must not skip the cleanup.
for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const)
  process.on(signal, () => interruption.abort())

log(`Soak test on ${backends.join(' and ')}: ${values.duration} in ${schedule.cycleCount} cycles`)
const results = await Promise.all(
  backends.map((backend) =>
    soak(backend, {
      schedule,
      waitsForExpiry: !values['skip-expiry'],
      signal: interruption.signal,
      log: (line) => log(`${backend.padEnd(5)}  ${line}`),
    }),
  ),
)
for (const result of results) log(`\n${formatResult(result)}`)
if (values.json) console.log(JSON.stringify({ schedule, results }, undefined, 2))
process.exitCode = getExitCode(results)
