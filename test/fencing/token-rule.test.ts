import { expect, test } from 'vitest'
import { validateHolder } from '../../src/fencing/token-rule.ts'
import { StaleFencingTokenError, connect } from '../../src/index.ts'

test('every kind of lease is a holder, except a permit', async () => {
  const locks = connect('memory:')
  await locks.run('a', async (lease) =>
    expect(validateHolder(lease)).toEqual({
      name: 'a',
      fullName: 'a',
      fencingToken: lease.fencingToken,
      mode: 'exclusive',
    }),
  )
  const reading = await locks.readWriteLock('a').readLock().acquire()
  expect(validateHolder(reading).mode).toBe('shared')
  await reading.release()
  const writing = await locks.readWriteLock('a').writeLock().acquire()
  expect(validateHolder(writing).mode).toBe('exclusive')
  await locks.election('e').run((term) => expect(validateHolder(term).mode).toBe('exclusive'))
  await locks.run(['b', 'c'], (multiLease) => {
    expect(
      validateHolder({ prefix: '', name: 'b', fencingToken: multiLease.fencingTokens.get('b')! })
        .mode,
    ).toBe('exclusive')
    expect(() => validateHolder({ ...multiLease } as never)).toThrow('pass the lease itself')
  })
  const permit = await locks.semaphore('s', 2).acquire()
  expect(() => validateHolder(permit)).toThrow(
    expect.objectContaining({ code: 'INVALID_ARGUMENT' }),
  )
  expect(() => validateHolder(permit)).toThrow('a semaphore has several holders at a time')
  await locks.close()
})

test.each([
  [undefined, 'the holder is undefined'],
  ['a', "the holder is 'a'"],
  [{ prefix: '', name: '', fencingToken: 1n }, "the holder's name is empty"],
  [{ prefix: '', name: 'a' }, 'fencingToken is undefined; pass the bigint of a lease'],
  [{ prefix: '', name: 'a', fencingToken: 1 }, 'fencingToken is 1; pass the bigint of a lease'],
  [{ prefix: '', name: 'a', fencingToken: '' }, 'fencingToken is malformed'],
  [{ prefix: '', name: 'a', fencingToken: '0x10' }, 'fencingToken is malformed'],
  [{ prefix: '', name: 'a', fencingToken: '1.secret' }, 'fencingToken is malformed'],
  [{ prefix: '', name: 'a', fencingToken: '0' }, 'fencingToken is 0; it must be above 0'],
  [{ prefix: '', name: 'a', fencingToken: String(2n ** 53n) }, 'below 2^53'],
  [{ name: 'a', fencingToken: 1n }, "the holder's prefix is undefined; pass the prefix"],
  [{ prefix: null, name: 'a', fencingToken: 1n }, "the holder's prefix is null"],
  [{ prefix: 'x'.repeat(513), name: 'a', fencingToken: 1n }, 'prefix has 513 bytes'],
  [{ prefix: '', name: 'a', fencingToken: 0n }, 'fencingToken is 0; it must be above 0'],
  [{ prefix: '', name: 'a', fencingToken: -1n }, 'fencingToken is -1'],
  [{ prefix: '', name: 'a', fencingToken: 2n ** 53n }, 'below 2^53'],
  [{ prefix: '', name: 'a', fencingToken: 1n, mode: 'write' }, "mode is 'write'"],
])('%o is not a holder', (holder, message) => {
  expect(() => validateHolder(holder as never)).toThrow(message)
  expect(() => validateHolder(holder as never)).toThrow(
    expect.objectContaining({ code: 'INVALID_ARGUMENT' }),
  )
})

test('the error for a stale token asks about other servers before it advises a reset', () => {
  expect(new StaleFencingTokenError('seat', 1n, 2n).message).toMatch(
    /on another server or in another namespace\?.* reset the guard/,
  )
})
