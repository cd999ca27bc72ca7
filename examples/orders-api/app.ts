/** The HTTP routes: two probes, and the orders API. */
import { SpanKind, trace } from '@opentelemetry/api'
import express, { type ErrorRequestHandler } from 'express'
import { type HoldfastError, httpStatus } from 'holdfast'
import { locks } from './locks.ts'
import { addItem } from './orders.ts'
import { logger } from './telemetry.ts'

const ID_PATTERN = /^[\w-]{1,64}$/

/** @param stopping - Aborts when the shutdown begins. */
export function createApp(stopping: AbortSignal): express.Express {
  const app = express()
  app.use((_request, response, next) => {
    // Makes clients with a keep-alive connection reconnect, and so reach another replica.
    if (stopping.aborted) response.setHeader('connection', 'close')
    next()
  })

  app.get('/livez', (_request, response) => response.send('ok'))
  app.get('/readyz', async (_request, response) => {
    if (stopping.aborted) return response.status(503).send('stopping')
    return locks
      .ping({ timeout: '500ms' })
      .then(() => response.send('ok'))
      .catch((error: HoldfastError) => response.status(503).send(error.code))
  })

  // One span for each request. Omit this if you use OpenTelemetry's HTTP instrumentation.
  app.use(({ method }, response, next) => {
    trace.getTracer('orders-api').startActiveSpan(method, { kind: SpanKind.SERVER }, (span) => {
      response.once('close', () => span.end())
      next()
    })
  })

  app.put('/orders/:orderId/items/:itemId', async ({ params }, response) => {
    if (!ID_PATTERN.test(params.orderId) || !ID_PATTERN.test(params.itemId))
      return response.sendStatus(400)
    return response.json(await addItem(params))
  })

  app.use(handleError)
  return app
}

const handleError: ErrorRequestHandler = (error, _request, response, _next) => {
  const status = httpStatus(error)
  logger[status < 500 ? 'info' : 'error'](error, 'request failed')
  response.sendStatus(status)
}
