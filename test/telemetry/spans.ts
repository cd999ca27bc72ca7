/** Registers the OpenTelemetry SDK, and collects the spans that have ended. */

import { context, trace } from '@opentelemetry/api'
import { AsyncLocalStorageContextManager } from '@opentelemetry/context-async-hooks'
import { type ReadableSpan, type Sampler, TracerProvider } from '@opentelemetry/sdk-trace'
import { onTestFinished } from 'vitest'
import { instrument } from '../../src/telemetry/otel.ts'

/** Traces all locks until the end of the test. */
export function recordSpans(sampler?: Sampler): ReadableSpan[] {
  const spans = startSdk(sampler)
  onTestFinished(instrument())
  return spans
}

/** Registers the SDK until the end of the test, without calling `instrument()`. */
export function startSdk(sampler?: Sampler): ReadableSpan[] {
  const spans: ReadableSpan[] = []
  const collector = {
    onStart() {},
    onEnd: (span: ReadableSpan) => void spans.push(span),
    forceFlush: async () => {},
    shutdown: async () => {},
  }
  context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable())
  trace.setGlobalTracerProvider(
    new TracerProvider({ spanProcessors: [collector], ...(sampler && { sampler }) }),
  )
  onTestFinished(() => {
    trace.disable()
    context.disable()
  })
  return spans
}

/** Calls `fn` in a new active span. */
export function inSpan<T>(name: string, fn: () => T | Promise<T>): Promise<T> {
  return trace.getTracer('test').startActiveSpan(name, async (span) => {
    try {
      return await fn()
    } finally {
      span.end()
    }
  })
}
