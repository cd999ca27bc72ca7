/**
 * Per-tenant concurrency in BullMQ. With a lock for each tenant, your workers run only one of that
 * tenant's jobs at a time, much like the groups in BullMQ's paid edition.
 *
 * Write `send`, and run this on every worker: `REDIS_URL=redis://my-redis node bullmq-tenants.ts`.
 *
 * - A job that waits for its lock occupies a worker slot, so set `concurrency` higher than the
 *   number of jobs that you want to run in parallel.
 * - One tenant's large backlog can still fill every slot and delay the other tenants, so put bulk
 *   work in a separate queue.
 */
import { type Job, Worker } from 'bullmq'
import { connect } from 'holdfast'

const url = process.env['REDIS_URL']
if (!url) throw new Error('set REDIS_URL to the server of your queue')

const locks = connect(url)
// These options override a client's defaults, which are usually sized for web requests. With a
// limited `wait`, a job could fail only because its tenant has a backlog. Set `maxHold` well above
// your slowest job.
const options = { wait: Infinity, maxHold: '10m' } as const

const worker = new Worker<Mail>(
  'mail',
  (job) => locks.run(`tenant:${job.data.tenant}`, options, ({ signal }) => send(job, signal)),
  { connection: { url }, concurrency: 10 },
)

process.once('SIGTERM', () => {
  // Close the worker first, or each job that it fetches fails with CLOSED.
  void worker.close().then(() => locks.close())
})

// Your code: replace the placeholders below.

interface Mail {
  readonly tenant: string
}

/** Runs one job. It must stop when `signal` aborts, or it can overlap with the next job. */
async function send(_job: Job<Mail>, _signal: AbortSignal): Promise<void> {
  throw new Error('send is not implemented')
}
