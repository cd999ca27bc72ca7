/** Simulated processes that share an in-memory backend. */

import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { onTestFinished, vi } from 'vitest'
import { memoryBackend } from '../../../src/backends/memory/index.ts'
import type { ConnectOptions, InternalLimits } from '../../../src/connect/config.ts'
import type { Backend } from '../../../src/contract.ts'
import type { HoldfastEvents } from '../../../src/core/lease/events.ts'
import type { Locks } from '../../../src/locks.ts'
import {
  type SimulatedRuntime,
  type SimulatedTime,
  simulatedTime,
} from '../../../src/testing/simulated.ts'
import { connect } from '../connect.ts'
import {
  type CallKind,
  createFaultyBackend,
  type FaultPlan,
  type FaultPreset,
} from '../proxies/faulty-backend.ts'
import { createBackendView } from './backend-view.ts'

export interface ProcessOptions extends ConnectOptions, InternalLimits {
  /** The network faults to inject. */
  readonly plan?: FaultPlan | FaultPreset
  /** Wraps the backend that this process uses. */
  readonly wrap?: (backend: Backend) => Backend
}

export interface Process {
  readonly locks: Locks
  readonly runtime: SimulatedRuntime
  /** The backend calls of this process, in order: `acquire`, `renew`, … */
  readonly calls: CallKind[]
}

export interface World extends Process {
  readonly time: SimulatedTime
  /** The shared backend, without fault injection. */
  readonly sharedBackend: Backend
  /** The clocks of the shared backend. */
  readonly serverRuntime: SimulatedRuntime
  /** A second process, without faults. */
  readonly peer: Process
  readonly createProcess: (options?: ProcessOptions) => Process
  /** Whether the second process can acquire `name` immediately. */
  readonly isFree: (name: string) => Promise<boolean>
}

/** Creates two processes on one backend. `options` apply to the process under test. */
export function createWorld(options: ProcessOptions = {}): World {
  const time = simulatedTime()
  const serverRuntime = time.runtime()
  const sharedBackend = memoryBackend({ clocks: serverRuntime })
  const createProcess = ({
    plan = () => undefined,
    wrap = (backend) => backend,
    ...rest
  }: ProcessOptions = {}): Process => {
    const runtime = time.runtime()
    const calls: CallKind[] = []
    const recordingPlan: FaultPlan = (op, target, callIndex) => {
      calls.push(op)
      return typeof plan === 'string' ? undefined : plan(op, target, callIndex)
    }
    const clientBackend = wrap(createBackendView(sharedBackend))
    const backend = createFaultyBackend(
      typeof plan === 'string' ? createFaultyBackend(clientBackend, plan, runtime) : clientBackend,
      recordingPlan,
      runtime,
    )
    return { runtime, calls, locks: connect(backend, { runtime, ...rest }) }
  }
  const peer = createProcess()
  const isFree = async (name: string): Promise<boolean> => {
    const lease = await peer.locks.tryAcquire(name)
    await lease?.release()
    return lease !== undefined
  }
  return {
    time,
    sharedBackend,
    serverRuntime,
    createProcess,
    peer,
    isFree,
    ...createProcess(options),
  }
}

/** Returns an object that is updated when the promise settles, for synchronous assertions. */
export function trackOutcome<T>(promise: Promise<T>): {
  value?: T
  error?: unknown
  settled: boolean
} {
  const outcome: { value?: T; error?: unknown; settled: boolean } = { settled: false }
  promise.then(
    (value) => Object.assign(outcome, { value, settled: true }),
    (error: unknown) => Object.assign(outcome, { error, settled: true }),
  )
  return outcome
}

/** Collects the events of a channel until the end of the test. */
export function collectEvents<K extends keyof HoldfastEvents>(channel: K): HoldfastEvents[K][] {
  const events: HoldfastEvents[K][] = []
  const listener = (event: unknown): void => void events.push(event as HoldfastEvents[K])
  subscribe(channel, listener)
  onTestFinished(() => void unsubscribe(channel, listener))
  return events
}

/** Collects process warnings as `CODE: message` until the end of the test. */
export function collectWarnings(): string[] {
  const collected: string[] = []
  const spy = vi.spyOn(process, 'emitWarning').mockImplementation((text, options) => {
    collected.push(`${(options as unknown as { code: string }).code}: ${text}`)
  })
  const listener = (warning: Error): void => {
    collected.push(`${(warning as Error & { readonly code?: string }).code}: ${warning.message}`)
  }
  process.on('warning', listener)
  onTestFinished(() => {
    spy.mockRestore()
    process.off('warning', listener)
  })
  return collected
}
