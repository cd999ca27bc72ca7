import { inspect } from 'node:util'
import { expect, expectTypeOf, test } from 'vitest'
import {
  ArgumentRangeError,
  ArgumentTypeError,
  ClosedError,
  ForceReleasedError,
  StoreRemovedError,
  UnavailableError,
} from '../../src/errors/errors.ts'
import { HoldfastError, LockBusyError, isHoldfastError } from '../../src/index.ts'
import { createWorld } from '../harness/helpers/world.ts'

test.each([
  ['HoldfastError', new ClosedError('a')],
  ['HoldfastError', new ForceReleasedError('a')],
  ['HoldfastError', new UnavailableError('a', 'no reply')],
  ['BackendError', new StoreRemovedError('/locks')],
  ['TypeError', new ArgumentTypeError('wrong type')],
  ['RangeError', new ArgumentRangeError('too large')],
])('logs show an internal class as %s, which users can import', (name, error) => {
  const printed = inspect(error).split(':')[0]
  expect([error.name, error.constructor.name, printed]).toEqual([name, name, name])
})

test.each([0, 100])('a busy lock has the same code and fields with wait: %i', async (wait) => {
  const { time, locks, peer } = createWorld()
  await peer.locks.acquire('a', { label: 'backup' })
  const error = await time.runUntilSettled(
    locks.acquire('a', { wait }).catch((thrown: unknown) => thrown),
  )
  if (!isHoldfastError(error) || error.code !== 'LOCK_BUSY') throw error
  expectTypeOf(error).toEqualTypeOf<LockBusyError>()
  expect(error).toMatchObject({ name: 'LockBusyError', waitedMs: wait, isSelfDeadlock: false })
  expect(error.holder).toContain('backup')
})

test('tryAcquire rejects with an abort reason that is the timeout of another lock', async () => {
  const reason = new LockBusyError('other', { waitedMs: 100 })
  const signal = AbortSignal.abort(reason)
  await expect(createWorld().locks.tryAcquire('a', { signal })).rejects.toBe(reason)
})

test('isHoldfastError rejects an error that has a code without its fields', () => {
  expect(isHoldfastError(new HoldfastError('LOCK_BUSY', 'a', 'busy'))).toBe(false)
  expect(isHoldfastError(new HoldfastError('UNAVAILABLE', 'a', 'no reply'))).toBe(true)
})
