/**
 * Sharding with a fixed number of workers. Each worker gets a shard number. An election for that
 * shard makes a second worker with the same number wait, as a standby or during a rolling deploy.
 *
 * Run `HOLDFAST_URL=redis://my-redis SHARD=0 node sharding-fixed.ts`, with a number for each shard.
 *
 * If workers come and go, use sharding.ts instead. Stop these workers before you switch, because
 * the two programs do not exclude each other.
 */
import { connect, type Lease } from 'holdfast'

const shard = Number.parseInt(process.env['SHARD'] ?? '', 10)
if (Number.isNaN(shard)) throw new Error("set SHARD to this worker's shard number")

const locks = connect(process.env['HOLDFAST_URL'])
const candidate = locks.election(`shard:${shard}`).campaign({
  onStartedLeading: (lease) => consume(shard, { signal: lease.signal, lease }),
})
process.once('SIGTERM', () => void candidate.stop())
await candidate.done.finally(() => locks.close())

// Your code: replace the placeholders below.

/**
 * Works on one shard until `signal` aborts, and then returns. A paused worker can still write after
 * its shard has moved, so pass `lease` to a guard of `holdfast/fencing`.
 */
async function consume(shard: number, { signal }: { signal: AbortSignal; lease: Lease }) {
  console.log('start', shard)
  if (!signal.aborted) await new Promise((resolve) => signal.addEventListener('abort', resolve))
  console.log('stop', shard)
}
