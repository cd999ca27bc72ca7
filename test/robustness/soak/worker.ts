/** A client process of the soak test. It uses the built package, and lives for the whole run. */

import { createRequire } from 'node:module'
import { setTimeout as sleep } from 'node:timers/promises'
import type * as Holdfast from '../../../src/index.ts'
import { ClientProbe } from './client-probe.ts'
import {
  type HoldOptions,
  OBSERVED_ELECTION,
  runLongQueue,
  type ScenarioContext,
  SCENARIOS,
} from './scenarios.ts'
import type { Schedule } from './schedule.ts'
import type { Hold, Readings } from './verdict.ts'

export type WorkerRequest =
  | { readonly type: 'open' | 'measure' | 'close' }
  | { readonly type: 'load'; readonly cycle: number; readonly schedule: Schedule }

export type WorkerMessage =
  | { readonly type: 'reply'; readonly value: unknown }
  /** The worker has reached a point of the load at which its connections may be reset. */
  | { readonly type: 'reset-point' }

export interface WorkerReplies {
  readonly open: undefined
  readonly load: readonly Hold[]
  readonly measure: Readings
  readonly close: undefined
}

const HOLD_MS = 3

const [url = '', clientName = ''] = process.argv.slice(2)
const holdfast = createRequire(import.meta.url)('../../../dist/index.js') as typeof Holdfast
const scenarios = Object.entries(SCENARIOS)
const lifetime = new AbortController()
const { signal } = lifetime
const locks = connect()
let probe: ClientProbe | undefined
let closeLongLived = async (): Promise<void> => {}

function connect(): Holdfast.Locks {
  return holdfast.connect(url)
}

/** Exits with an error, which the parent process reports. */
function fail(activity: string, error: unknown): never {
  console.error(`unexpected error in ${activity}:`, error)
  process.exit(1)
}

async function tolerateReset<T>(call: Promise<T>): Promise<T | undefined> {
  try {
    return await call
  } catch (error) {
    const isUnavailable = error instanceof holdfast.HoldfastError && error.code === 'UNAVAILABLE'
    if (clientName === 'reconnecting' && isUnavailable) return undefined
    throw error
  }
}

function readClockMs(): number {
  return Number(process.hrtime.bigint()) / 1e6
}

/** Starts a lease, a candidate and an observer that last for the whole run. */
async function open(): Promise<void> {
  const lease = await locks.acquire(`${clientName}-long-lived`, { wait: '2m' })
  const candidate = locks
    .election('long-lived')
    .campaign({ onStartedLeading() {}, onNewLeader: () => {} })
  const observe = async (): Promise<void> => {
    for await (const _ of locks.election(OBSERVED_ELECTION).observe({ signal }));
  }
  const finished = Promise.all([candidate.done, observe()]).catch((error: unknown) =>
    fail('a long-lived election', error),
  )
  closeLongLived = async () => {
    lease.assertHeld()
    lifetime.abort()
    // `close` has to release the lease and end the campaign.
    await locks.close()
    await finished
  }
  probe = await ClientProbe.attach(locks)
}

/** Runs the load of one cycle, and resolves when all of its scenarios have ended. */
async function runLoad(cycle: number, schedule: Schedule): Promise<Hold[]> {
  const { steadyCount, burstCount, intervalMs } = schedule
  const holds: Hold[] = []
  const running: Promise<unknown>[] = []

  async function hold(name: string, options: HoldOptions = {}): Promise<void> {
    const { weight = 1, capacity = 1, work = () => sleep(HOLD_MS) } = options
    const startedAt = readClockMs()
    await work()
    holds.push({ name, weight, capacity, startedAt, endedAt: readClockMs() })
  }

  function start(label: string, scenario: (context: ScenarioContext) => Promise<unknown>): void {
    const sharedName = `${label}-${cycle}-${running.length}`
    const ownName = `${clientName}-${sharedName}`
    const context = { locks, ownName, sharedName, signal, connect, hold, tolerateReset }
    running.push(scenario(context).catch((error: unknown) => fail(ownName, error)))
  }

  function startNext(): void {
    start(...scenarios[(cycle + running.length) % scenarios.length]!)
  }

  const startedAt = readClockMs()
  for (let step = 0; step < steadyCount; step += 1) {
    await sleep(Math.max(0, startedAt + step * intervalMs - readClockMs()))
    startNext()
    const isBurst = step === Math.floor(steadyCount / 3)
    if (isBurst) {
      start('longQueue', runLongQueue)
      for (let count = 0; count < burstCount; count += 1) startNext()
      // Let the burst reach the server, so that the reset interrupts calls in flight.
      await sleep(20)
    }
    if (isBurst || step === Math.floor((2 * steadyCount) / 3)) send({ type: 'reset-point' })
  }
  await Promise.all(running)
  return holds
}

async function handle(request: WorkerRequest): Promise<unknown> {
  switch (request.type) {
    case 'open':
      return open()
    case 'load':
      return runLoad(request.cycle, request.schedule)
    case 'measure':
      return probe?.measure()
    case 'close':
      return closeLongLived()
  }
}

function send(message: WorkerMessage): void {
  process.send?.(message)
}

process.on('message', (request: WorkerRequest) => {
  handle(request).then(
    (value) => send({ type: 'reply', value }),
    (error: unknown) => fail(request.type, error),
  )
})
process.on('warning', (warning: Error & { code?: string }) => {
  // A busy machine can make any acquisition slow, and many short-lived clients overlap.
  const isHarmless =
    warning.code === 'HOLDFAST_SLOW_ACQUIRE' ||
    warning.code === 'HOLDFAST_TOO_MANY_CLIENTS' ||
    warning.name === 'ExperimentalWarning'
  if (!isHarmless) fail('the process', warning)
})
// After `close`, the process must exit by itself. Before it, the parent process has crashed.
process.once('disconnect', () => {
  if (!signal.aborted) process.exit(1)
})
