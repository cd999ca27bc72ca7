/** Runs schedules with a tracer, whose reads and metadata must not affect any guarantee. */

import { expect, onTestFinished, test } from 'vitest'
import { traceChannel, type TracedCall } from '../../src/core/request/lock-trace.ts'
import { loadLibrary, SOURCE_DIR } from './library.ts'
import { MODELS } from './models.ts'
import { runPlan } from './run.ts'

const library = await loadLibrary(SOURCE_DIR)
/** The steps of one trace. It may stop early, because its process can crash. */
const VALID_STEPS = /^(?:blocked )*(?:failed |granted (?:ended )?)?$/

test.for(['memory', 'multi-lock'] as const)(
  '%s: traced calls keep all guarantees, and report their steps in order',
  async (model) => {
    const traces: { steps: string }[] = []
    const startTrace = (message: unknown): void => {
      const call = message as TracedCall
      const trace = { steps: '' }
      const traceparent = String(traces.push(trace))
      const record = (step: string) => (): void => void (trace.steps += `${step} `)
      call.trace = {
        traceparent,
        onBlocked: record('blocked'),
        onFailed: record('failed'),
        onGranted: record('granted'),
        onEnded: record('ended'),
        runCriticalSection: (fn) => fn(),
      }
    }
    traceChannel.subscribe(startTrace)
    onTestFinished(() => traceChannel.unsubscribe(startTrace))
    for (let seed = 1; seed <= 8; seed += 1)
      expect(
        (await runPlan(MODELS[model].generatePlan(seed), library)).violations,
        `seed ${seed}`,
      ).toEqual([])
    expect(traces.filter(({ steps }) => !VALID_STEPS.test(steps))).toEqual([])
    expect(traces).toContainEqual({ steps: 'blocked granted ended ' })
  },
)
