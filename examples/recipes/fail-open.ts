/**
 * Fail open when the lock server is down. Some locks only save work, such as the one that prevents
 * a cache stampede. If the server is unavailable for two seconds, `withOptionalLock` carries on
 * without the lock. A lock that stays busy still fails with `LOCK_BUSY`.
 *
 * Set `HOLDFAST_URL`, and import `withOptionalLock` into your service.
 *
 * During an outage, all replicas can work at the same time, so never use this for a lock that
 * protects data.
 */
import { connect, type HoldfastError } from 'holdfast'

const locks = connect(process.env['HOLDFAST_URL'])
const options = { wait: '2s', maxHold: '1m' } as const

export async function withOptionalLock<T>(name: string, work: () => T | Promise<T>): Promise<T> {
  // Catch only the error of `acquire`. With a fallback in a `catch` around `run`, the work could
  // run twice in one call, because `run` can also reject after your function has started.
  const lease = await locks.acquire(name, options).catch((error: HoldfastError) => {
    if (error.code !== 'UNAVAILABLE') throw error
    console.warn(`continuing without the lock: ${error.message}`)
    return undefined
  })
  try {
    return await work()
  } finally {
    await lease?.release()
  }
}
