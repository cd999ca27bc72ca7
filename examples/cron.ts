/**
 * A job with an external trigger, for several machines that share a server. The crontab of each
 * machine starts this program at 03:00, and one of them runs the job. A later start, such as your
 * first try, runs the job for the most recent 03:00 unless that has already succeeded.
 *
 * A process that keeps running needs no crontab: it calls `report.start()` instead of `run()`.
 */
import { connect } from 'holdfast'

const url = process.env['HOLDFAST_URL'] ?? 'redis://localhost'
const locks = connect(url, { handleSignals: true })

const options = { cron: '0 3 * * *', timeZone: 'Europe/Berlin', maxHold: '1h' } as const
const report = locks.job('daily-report', options, async ({ scheduledAt, signal }) => {
  console.log(`this replica runs the job for ${scheduledAt.toISOString()}`)
  await makeReport(signal)
})

const result = await report.run()
if (result.status !== 'ran') console.log(`skipped: the job is ${result.status}`)

await locks.close()

async function makeReport(signal: AbortSignal): Promise<void> {
  signal.throwIfAborted()
}
