import { expect, expectTypeOf, onTestFinished, test, vi } from 'vitest'
import { BackendError } from '../../src/errors/errors.ts'
import {
  connect,
  HoldfastError,
  isHoldfastError,
  type LossReason,
  type OwnerInfo,
} from '../../src/index.ts'
import { collectWarnings, createWorld } from '../harness/helpers/world.ts'

function setDefaultUrl(url: string): void {
  vi.stubEnv('HOLDFAST_URL', url)
  onTestFinished(() => void vi.unstubAllEnvs())
}

test('a backend error is a HoldfastError', () => {
  const error = new BackendError('PERMISSION_DENIED', 'wrong password')
  expect(error).toBeInstanceOf(HoldfastError)
  expect(isHoldfastError(error)).toBe(true)
  expect(isHoldfastError(Object.assign(new Error('other'), { code: 'LEASE_LOST' }))).toBe(false)
})

test('the code of an error narrows its type', async () => {
  const lease = await createWorld().locks.acquire('a')
  await lease.release()
  const error = await lease.renew().catch((thrown: unknown) => thrown)
  if (!isHoldfastError(error) || error.code !== 'LEASE_LOST') throw error
  expectTypeOf(error.reason).toEqualTypeOf<LossReason>()
  expect(error.reason).toBe('released')
})

test('optional options accept undefined', async () => {
  const unset = { ttl: undefined, margin: undefined, label: undefined, wait: undefined }
  await using locks = connect('memory:', { ...unset, prefix: undefined, replicas: undefined })
  const lease = await locks
    .semaphore('a', 2)
    .acquire({ ...unset, signal: undefined, permits: undefined })
  expect(lease.state).toBe('held')
  expect(await locks.admin.requestRelease('a', { kind: undefined, wait: undefined })).toBe(true)
})

test('options alone apply to the default target', async () => {
  setDefaultUrl('memory:')
  await using locks = connect({ prefix: 'shop:' })
  expect([locks.admin.backendKind, locks.admin.prefix]).toEqual(['memory', 'shop:'])
})

test('an invalid target never selects the default target', async () => {
  setDefaultUrl('memory:')
  collectWarnings()
  expect(() => connect({ host: 'db', prefix: 'a' } as never)).toThrow("unknown option 'host'")
  expect(() => connect({ prefix: 'a', query() {} } as never)).toThrow('connect got an object')
  expect(() => connect({ prefix: 'a' } as never, {})).toThrow('connect got an object')
  await using locks = connect(undefined, { prefix: 'a' })
  await expect(locks.acquire('a')).rejects.toMatchObject({ code: 'INVALID_CONFIG' })
})

test('the fields of the internal protocol are not part of OwnerInfo', () => {
  type InternalField = 'releaseTargets' | 'forceReleaseTarget' | 'renewalTtlMs'
  expectTypeOf<Extract<keyof OwnerInfo, InternalField>>().toBeNever()
})
