/**
 * Sharding: partition work across workers. When one leader cannot do all the work, split the work
 * into shards, such as the partitions of a stream, queues or groups of tenants. This program gives
 * each worker an even share, and rebalances whenever a worker starts, stops or crashes.
 *
 * Run `HOLDFAST_URL=redis://my-redis node sharding.ts` in several terminals to watch shards move.
 *
 * There is no coordinator. Once a second, each worker counts the running workers and computes its
 * own share. A worker with too many shards gives some up, and a worker with too few acquires free
 * ones. The other shards keep running. On SIGTERM, a worker's shards move as soon as `consume` has
 * returned. After a crash, they move once its leases have expired.
 *
 * Each shard has its own lock, and only that lock decides who owns the shard. If a worker's count
 * is out of date, the rebalance may take longer, but a shard does not get a second owner. Letting
 * every worker campaign for every shard would not balance the load, because the first worker to
 * start wins all the elections.
 *
 * Options:
 * - Set `SHARD_COUNT` to a few times your largest number of workers. Dozens or hundreds of shards
 *   work well, but thousands do not, because a worker looks for free shards with one request each.
 * - For tenants, hash each tenant's ID to a shard number, and let `consume` serve all tenants of
 *   its shard. To only run each tenant's jobs one at a time, see bullmq-tenants.ts.
 * - Give each group of workers its own `prefix`.
 *
 * Limits:
 * - All workers must use the same `SHARD_COUNT`. Stop all of them before you change it, or a tenant
 *   can be in two shards at once.
 * - A shard has no owner while it moves, usually for up to a second. If `consume` ignores `signal`,
 *   the shard cannot move, and the worker cannot shut down.
 * - All shards stop if the lock server is down for longer than the leases last. The workers log the
 *   errors, and resume when the server is back.
 * - The program balances the number of shards, not their load. A hot shard stays on one worker.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { connect, type Lease } from 'holdfast'

const SHARD_COUNT = 12

const url = process.env['HOLDFAST_URL']
if (!url) throw new Error('set HOLDFAST_URL to your lock server')

const locks = connect(url, { prefix: 'orders:' })
const options = { maxHold: Infinity } // a worker may own a shard for months
const owned = new Map<number, { controller: AbortController; done: Promise<unknown> }>()
let member: Lease | undefined
let isStopping = false
process.once('SIGTERM', () => (isStopping = true))

while (!isStopping) {
  // After an error, such as an outage, the next round tries again.
  await rebalance().catch(console.error)
  await sleep(1000)
}
await Promise.all([member?.release(), revokeBeyond(0)])
await locks.close()

async function rebalance(): Promise<void> {
  // Each worker holds a read lock, so its holders are the group's members.
  if (!member || member.signal.aborted)
    member = await locks.readWriteLock('workers').readLock().acquire(options)
  const { fencingToken } = member
  const members = (await locks.admin.inspect('workers'))?.holders ?? []
  const rank = members.findIndex((holder) => holder.fencingToken === fencingToken)
  if (rank === -1) return
  // The shares add up to SHARD_COUNT. The oldest members get the remainder.
  const share = Math.ceil((SHARD_COUNT - rank) / members.length)

  void revokeBeyond(share)
  for (let shard = 0; shard < SHARD_COUNT && owned.size < share; shard++) {
    if (owned.has(shard)) continue
    const lease = await locks.tryAcquire(`shard:${shard}`, options)
    if (lease) start(shard, lease)
  }
}

/** If `consume` throws or returns early, the shard is released, and picked up in the next round. */
function start(shard: number, lease: Lease): void {
  const controller = new AbortController()
  const signal = AbortSignal.any([controller.signal, lease.signal])
  const done = Promise.resolve()
    .then(() => consume(shard, { signal, lease }))
    .catch((error: unknown) => signal.aborted || console.error(error))
    .then(() => lease.release())
    .then(() => owned.delete(shard))
  owned.set(shard, { controller, done })
}

/** Stops all shards but the first `count`, and resolves when they are released. */
function revokeBeyond(count: number): Promise<unknown> {
  const surplus = [...owned.values()].slice(count)
  for (const { controller } of surplus) controller.abort()
  return Promise.all(surplus.map(({ done }) => done))
}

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
