/** Tools for the tests of the core: a backend in memory, processes that use it, and simulated time. */
import { onTestFinished, vi } from 'vitest'
import type { Backend } from '../../src/contract.ts'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import type { ConnectOptions, Limits } from '../../src/config.ts'
import type { Locks } from '../../src/locks.ts'
import type { Plan, Preset, CallKind } from '../helpers/faults.ts'
import { faulty } from '../helpers/faults.ts'
import type { SimulatedRuntime, SimulatedTime } from '../../src/testing/simulated.ts'
import { simulatedTime } from '../../src/testing/simulated.ts'
import { viewOf } from '../conformance/helpers/view.ts'
import { connect } from '../helpers/connect.ts'

export interface ProcessOptions extends ConnectOptions, Limits {
  /** The faults of its network. */
  readonly plan?: Plan | Preset
  /** Puts another layer between the process and the backend. */
  readonly wrap?: (backend: Backend) => Backend
}

export interface Process {
  readonly locks: Locks
  readonly runtime: SimulatedRuntime
  /** The calls of this process, in order: `join`, `renew`, … */
  readonly calls: CallKind[]
}

export interface World extends Process {
  readonly time: SimulatedTime
  /** The backend itself, without a network in front of it. */
  readonly coordinator: Backend
  /** Another process. */
  readonly other: Process
  readonly process: (options?: ProcessOptions) => Process
  /** Whether another process can take `name` right now. */
  readonly isFree: (name: string) => Promise<boolean>
}

/** Two processes on one backend. The process under test gets `options`. The `other` one has no faults. */
export function world(options: ProcessOptions = {}): World {
  const time = simulatedTime()
  const coordinator = memoryBackend({ clocks: time.runtime() })
  const process = ({
    plan = () => undefined,
    wrap = (backend) => backend,
    ...rest
  }: ProcessOptions = {}): Process => {
    const runtime = time.runtime()
    const calls: CallKind[] = []
    const noted: Plan = (op, target, n) => {
      calls.push(op)
      return typeof plan === 'string' ? undefined : plan(op, target, n)
    }
    const near = wrap(viewOf(coordinator))
    const backend = faulty(
      typeof plan === 'string' ? faulty(near, plan, runtime) : near,
      noted,
      runtime,
    )
    return { runtime, calls, locks: connect(backend, { runtime, ...rest }) }
  }
  const other = process()
  const isFree = async (name: string): Promise<boolean> => {
    const lease = await other.locks.tryAcquire(name)
    await lease?.release()
    return lease !== undefined
  }
  return { time, coordinator, process, other, isFree, ...process(options) }
}

/** The state of a promise right now. It does not wait for the promise. */
export function outcomeOf<T>(work: Promise<T>): { value?: T; error?: unknown; settled: boolean } {
  const outcome: { value?: T; error?: unknown; settled: boolean } = { settled: false }
  work.then(
    (value) => Object.assign(outcome, { value, settled: true }),
    (error: unknown) => Object.assign(outcome, { error, settled: true }),
  )
  return outcome
}

/** The warnings of this process, from now until the end of the test: `HOLDFAST_LEASE_LOST: the lease on …`. */
export function warnings(): string[] {
  const heard: string[] = []
  const spy = vi.spyOn(process, 'emitWarning').mockImplementation((text, options) => {
    heard.push(`${(options as unknown as { code: string }).code}: ${text}`)
  })
  const hear = (warning: Error): void => {
    heard.push(`${(warning as Error & { readonly code?: string }).code}: ${warning.message}`)
  }
  process.on('warning', hear)
  onTestFinished(() => {
    spy.mockRestore()
    process.off('warning', hear)
  })
  return heard
}
