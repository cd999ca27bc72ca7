/**
 * Logs and traces. Both go to stdout as JSON lines, so the example needs no collector.
 *
 * If your service already starts an SDK, such as `NodeSDK`, you only need to call
 * `instrument({ locks })` after it has started. The metrics need such an SDK, because this file
 * registers no meter provider.
 */
import { context, trace } from '@opentelemetry/api'
import { AsyncLocalStorageContextManager } from '@opentelemetry/context-async-hooks'
import { TracerProvider, BatchSpanProcessor, type SpanExporter } from '@opentelemetry/sdk-trace'
import { pino } from 'pino'

export const logger = pino({
  level: process.env['LOG_LEVEL'] ?? 'info',
  mixin: () => ({ traceId: trace.getActiveSpan()?.spanContext().traceId }),
})

/** In production, use `new OTLPTraceExporter()` instead, and set `OTEL_EXPORTER_OTLP_ENDPOINT`. */
const exporter: SpanExporter = {
  export(spans, done) {
    for (const span of spans) {
      const { name, attributes, links } = span
      const { traceId, spanId } = span.spanContext()
      logger.info({ traceId, span: { name, spanId, attributes, links } }, 'span')
    }
    // oxlint-disable-next-line typescript/no-unsafe-enum-assignment -- 0 is ExportResultCode.SUCCESS
    done({ code: 0 })
  },
  shutdown: async () => {},
}

export const tracerProvider = new TracerProvider({
  spanProcessors: [new BatchSpanProcessor({ exporter })],
})
context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable())
trace.setGlobalTracerProvider(tracerProvider)
