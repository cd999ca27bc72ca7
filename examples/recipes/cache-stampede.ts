/**
 * Cache stampede. In a stampede, or thundering herd, many requests miss the same entry and all
 * compute it at once. Letting them share one computation is called singleflight, or request
 * coalescing. Here, one replica recomputes an expired entry while the others wait.
 *
 * Write `makePrices`, set `REDIS_URL`, and import `prices` into your service.
 *
 * - For many cache keys, keep the promises in a `Map`, and use a lock for each key.
 * - If your client sets `wait`, it must be longer than `makePrices` takes. Otherwise, callers fail
 *   with `LOCK_BUSY`.
 * - `assertHeld` stops a slow replica that has lost its lease, but a write that is delayed in the
 *   network can still overwrite newer prices. If that matters, read and write through `redisGuard`
 *   of `holdfast/fencing` instead of Keyv.
 */
import { createKeyv } from '@keyv/redis'
import { connect, type Lease } from 'holdfast'

const url = process.env['REDIS_URL']
if (!url) throw new Error('set REDIS_URL to the server of your cache')

const cache = createKeyv(url)
cache.on('error', console.error)
const locks = connect(url)
let inFlight: Promise<Prices> | undefined

/**
 * Concurrent callers in one process share a promise, so each replica queues for the lock only once.
 * They also share its error or its result, so don't modify the result.
 */
export function prices(): Promise<Prices> {
  inFlight ??= load().finally(() => (inFlight = undefined))
  return inFlight
}

async function load(): Promise<Prices> {
  const cached = await cache.get<Prices>('prices')
  // `maxHold` is the timeout for `makePrices`, because all replicas wait for that one call. Set it
  // well above the slowest healthy call, or callers fail with LEASE_LOST and the cache stays empty.
  return cached ?? locks.run('prices', { maxHold: '30s' }, fill)
}

async function fill(lease: Lease): Promise<Prices> {
  // Another replica may have filled the cache while this one was waiting for the lock.
  const current = await cache.get<Prices>('prices')
  if (current !== undefined) return current
  const made = await makePrices(lease.signal)
  lease.assertHeld()
  await cache.set('prices', made, 600_000)
  return made
}

// Your code: replace the placeholders below.

type Prices = Readonly<Record<string, number>>

/** The expensive computation. It should stop when `signal` aborts. */
async function makePrices(_signal: AbortSignal): Promise<Prices> {
  throw new Error('makePrices is not implemented')
}
