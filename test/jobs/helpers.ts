/** Helpers for the tests of jobs, in simulated time. */

import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { onTestFinished } from 'vitest'
import type { Backend } from '../../src/contract.ts'
import type { JobContext, JobEvent } from '../../src/index.ts'
import type { SimulatedRuntime } from '../../src/testing/simulated.ts'
import { interceptCommands } from '../harness/helpers/commands.ts'

export const MINUTE = 60_000
export const HOUR: number = 60 * MINUTE
export const DAY: number = 24 * HOUR
/** When simulated time starts: Thursday, 1 January 2026, at midnight UTC. */
export const EPOCH: number = Date.UTC(2026, 0, 1)

export const hang = (): Promise<never> => new Promise(() => {})

export function sleep(runtime: SimulatedRuntime, ms: number): Promise<void> {
  return new Promise((resolve) => runtime.after(ms, resolve))
}

/** Rejects when the job is told to stop. */
export function untilAborted({ signal }: Pick<JobContext, 'signal'>): Promise<never> {
  return new Promise((_, reject) =>
    signal.addEventListener('abort', () => reject(signal.reason as Error)),
  )
}

/** Hides the server's time, which etcd does not report. */
export function withoutServerClock(backend: Backend): Backend {
  return interceptCommands(backend, {
    async inspect(_, next) {
      const snapshot = await next()
      if (!snapshot) return null
      const { nowMs: _nowMs, ...rest } = snapshot
      return rest
    },
  })
}

export function collectJobEvents(): JobEvent[] {
  const events: JobEvent[] = []
  const listener = (event: unknown): void => void events.push(event as JobEvent)
  subscribe('holdfast:job', listener)
  onTestFinished(() => void unsubscribe('holdfast:job', listener))
  return events
}
