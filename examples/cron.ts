/**
 * For several machines that share the Redis server `redis://my-redis`. A scheduler starts the same
 * job on each of them, every ten minutes, and it is done once an hour. Only success counts: if a
 * run fails, the next one tries again.
 *
 * Put in the URL of your own server, and start this from the crontab of each machine.
 */
import { connect } from 'holdfast'

const locks = connect('redis://my-redis', { handleSignals: true })

const result = await locks.once('hourly-report', { every: '1h' }, async (lease) => {
  console.log(`this replica runs it, with fencing token ${lease.fencingToken}`)
  await makeReport(lease.signal)
})
if (!result.ran) console.log('another replica is running it, or it is done')

await locks.close()

async function makeReport(signal: AbortSignal): Promise<void> {
  signal.throwIfAborted()
}
