/**
 * Renew and release by workflow ID. The steps of a workflow may run in different processes, and
 * share nothing but an ID. This module stores the token of a detached lease under that ID, so that
 * any process can renew or release the lease.
 *
 * Set `REDIS_URL`, and import the three functions into your steps.
 *
 * - Until the token is stored, the lock is busy even for the same ID. If the process crashes or
 *   fails to store it, that lasts for ten minutes.
 * - Use a token only after the call that acquires the lock has returned it. Don't search the lock
 *   server's own data for your ID. A call that failed with `UNAVAILABLE` may still have been
 *   granted, and holdfast cancels that grant when it reconnects. A workflow that had adopted the
 *   grant would then work at the same time as the next holder.
 */
import { connect, type DetachedLease, LeaseLostError } from 'holdfast'
import { Redis } from 'ioredis'

const LEASE_TTL = '10m'
/** The stored token must outlive the lease, and is harmless afterwards. */
const TOKEN_TTL_SECONDS = 3600

const url = process.env['REDIS_URL']
if (!url) throw new Error('set REDIS_URL to the server for the locks and their tokens')

const redis = new Redis(url)
const locks = connect(redis)
const tokenKey = (name: string, id: string): string => `lock-token:${JSON.stringify([name, id])}`

/** Also succeeds if this ID already holds the lock, so a step can be retried. */
export async function acquireFor(name: string, id: string): Promise<boolean> {
  const lease = await locks.tryAcquire(name, { detached: true, ttl: LEASE_TTL })
  if (lease) await redis.set(tokenKey(name, id), lease.token, 'EX', TOKEN_TTL_SECONDS)
  else if (!(await redis.exists(tokenKey(name, id)))) return false
  try {
    await renewFor(name, id) // checks that the stored token is still valid
    return true
  } catch (error) {
    if (error instanceof LeaseLostError) return false
    throw error
  }
}

/** Call this before each step. It rejects if the workflow no longer holds the lock. */
export async function renewFor(name: string, id: string): Promise<DetachedLease> {
  const token = await redis.get(tokenKey(name, id))
  if (!token) throw new Error(`${id} does not hold ${name}`)
  await redis.expire(tokenKey(name, id), TOKEN_TTL_SECONDS)
  return locks.renew(name, token, LEASE_TTL)
}

/** Resolves to `false` if the workflow did not hold the lock. */
export async function releaseFor(name: string, id: string): Promise<boolean> {
  const token = await redis.get(tokenKey(name, id))
  return token ? locks.release(name, token) : false
}
