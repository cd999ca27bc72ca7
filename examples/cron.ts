/**
 * For several machines that share the Redis server `redis://my-redis`. A scheduler starts this
 * program on each of them every ten minutes, and the job succeeds once per calendar day. If a run
 * fails, the next call runs the job again.
 *
 * Replace the URL with that of your server, and run this from the crontab of each machine.
 */
import { connect } from 'holdfast'

const locks = connect('redis://my-redis', { handleSignals: true })

const schedule = { every: '1d', timeZone: 'Europe/Berlin' } as const
const report = locks.job('daily-report', schedule, async ({ period, signal }) => {
  console.log(`this replica runs the job for ${period.start.toISOString()}`)
  await makeReport(signal)
})

const result = await report.run()
if (result.status !== 'ran') console.log(`skipped: the job is ${result.status}`)

await locks.close()

async function makeReport(signal: AbortSignal): Promise<void> {
  signal.throwIfAborted()
}
