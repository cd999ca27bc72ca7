import { setTimeout as sleep } from 'node:timers/promises'
import { expect, test } from 'vitest'
import {
  HoldfastError,
  type HoldfastErrorCode,
  httpStatus,
  LeaseLostError,
  LockBusyError,
  StaleFencingTokenError,
} from '../../src/index.ts'
import { createWorld } from '../harness/helpers/world.ts'

const STATUSES: Record<HoldfastErrorCode, number> = {
  LOCK_BUSY: 409,
  UNAVAILABLE: 503,
  NOT_REPLICATED: 503,
  STORE_FULL: 503,
  FORCE_RELEASED: 503,
  STOPPED: 503,
  CLOSED: 503,
  LEASE_LOST: 500,
  STALE_FENCING_TOKEN: 500,
  ROLLED_BACK: 500,
  PERMISSION_DENIED: 500,
  INVALID_CONFIG: 500,
  INCOMPATIBLE_VERSION: 500,
  JOB_NOT_FOUND: 500,
  STORE_CORRUPT: 500,
  UNKNOWN: 500,
}

function createError(code: HoldfastErrorCode): HoldfastError {
  if (code === 'LOCK_BUSY') return new LockBusyError('a')
  if (code === 'LEASE_LOST') return new LeaseLostError('a', 'expired', 1n, 'has expired.')
  if (code === 'STALE_FENCING_TOKEN') return new StaleFencingTokenError('a', 1n, 2n)
  return new HoldfastError(code, 'a', 'failed')
}

test.each(Object.entries(STATUSES))(
  '%s is %i, also as the cause of an AbortError',
  async (code, status) => {
    const error = createError(code as HoldfastErrorCode)
    const signal = AbortSignal.abort(error)
    const aborted = await sleep(0, undefined, { signal }).catch((thrown: unknown) => thrown)
    expect([httpStatus(error), httpStatus(aborted)]).toEqual([status, status])
  },
)

test('a lease that was lost in an outage does not invite a retry', () => {
  const cause = createError('UNAVAILABLE')
  const loss = new LeaseLostError('a', 'expired', 1n, 'has expired.', { cause })
  expect([httpStatus(loss), httpStatus(new Error('aborted', { cause: loss }))]).toEqual([500, 500])
})

test.each([0, 100])(
  'with wait: %i, a busy lock is 409, and a self-deadlock is 500',
  async (wait) => {
    const { time, locks, peer } = createWorld()
    const statuses = locks.run('a', async () => [
      await peer.locks.acquire('a', { wait }).catch(httpStatus),
      await locks.acquire('a', { wait }).catch(httpStatus),
    ])
    expect(await time.runUntilSettled(statuses)).toEqual([409, 500])
  },
)

test.each([undefined, null, 'text', new Error('other'), { code: 'LOCK_BUSY' }])(
  'any other value is 500: %o',
  (thrown) => {
    expect(httpStatus(thrown)).toBe(500)
  },
)
