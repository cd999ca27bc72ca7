/**
 * One replica of the orders API. README.md, beside this file, says how to run it.
 *
 * It reads `DATABASE_URL`, `REDIS_URL`, `HOST`, `PORT`, `LOG_LEVEL` and `SHUTDOWN_DELAY_MS`.
 */
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { Queue, Worker } from 'bullmq'
import { createApp } from './app.ts'
import { db, migrate } from './database.ts'
import { locks, redisUrl } from './locks.ts'
import { type ItemKey, relayNewItems, reserveItem, writeReport } from './orders.ts'
import { logger, tracerProvider } from './telemetry.ts'

const { HOST = '0.0.0.0', PORT = '3000', SHUTDOWN_DELAY_MS = '3000' } = process.env
const DRAIN_TIMEOUT_MS = 15_000
const logError = (error: unknown): void => logger.error(error)

// This also fails the start if the URL or the password of a server is wrong.
await locks.run('migrations', { wait: '1m' }, migrate)

const stopping = new AbortController()
for (const signal of ['SIGTERM', 'SIGINT']) process.on(signal, () => stopping.abort())

const server = createApp(stopping.signal).listen(Number(PORT), HOST, (error) => {
  if (error) throw error
  logger.info({ port: PORT }, 'listening')
})

const connection = { url: redisUrl }
const queue = new Queue<ItemKey>('items', {
  connection,
  defaultJobOptions: { attempts: 5, backoff: 1000, removeOnComplete: true },
})
const worker = new Worker<ItemKey>('items', (job) => reserveItem(job.data), { connection })
queue.on('error', logError)
worker.on('error', logError).on('failed', (_job, error) => logError(error))

const report = locks.job('report', { cron: '@daily', maxHold: '10m' }, writeReport)
report.start({ onError: logError })

const candidate = locks.election('relay').campaign({
  async onStartedLeading({ signal }) {
    logger.info('leading')
    while (!signal.aborted) {
      await relayNewItems((item) => queue.add('reserve', item))
      await sleep(500, undefined, { signal })
    }
  },
  onError: logError, // the leader resigns, and campaigns again
})
// Only a permanent error of the lock server gets here. Exit, to be restarted.
candidate.done.catch((error: unknown) => {
  logError(error)
  process.exitCode = 1
  stopping.abort()
})

await once(stopping.signal, 'abort')
// The shutdown allows 3 s for the load balancer, 15 s to drain, 10 s for `locks.close()` and 1 s
// for the rest. That adds up to 29 s, which fits into the 30 s that Kubernetes allows.
logger.info('stopping')
// `/readyz` fails from now on. Keep serving until the load balancer has stopped routing here.
await sleep(Number(SHUTDOWN_DELAY_MS))

// 1. Stop intake.
server.close()
const drained = Promise.allSettled([
  once(server, 'close'),
  worker.close(),
  report.stop(),
  candidate.stop(),
])
// 2. Drain.
await Promise.race([drained, sleep(DRAIN_TIMEOUT_MS)])
// 3. Close the locks, then what their functions use, and flush the spans.
await locks.close()
await Promise.race([
  Promise.allSettled([queue.close(), db.destroy(), tracerProvider.shutdown()]),
  sleep(1000),
])
logger.info('stopped')
process.exit()
