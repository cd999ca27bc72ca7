import { setTimeout as sleep } from 'node:timers/promises'
import { expect, test } from 'vitest'
import { connect } from 'holdfast'
import { recoverResult, toHttpError } from '../../examples/orders-api/http-status.ts'
import { closeAfterTest } from '../helpers/cleanup.ts'

test('a function that returned after losing its lease yields its result, not a 504', async () => {
  const locks = closeAfterTest(connect('memory:'))
  const running = locks.run('order', async ({ fencingToken }) => {
    await locks.admin.forceRelease('order', fencingToken)
    return 'committed'
  })
  await expect(running).rejects.toMatchObject({ code: 'LEASE_LOST' })
  expect(await running.catch(recoverResult)).toBe('committed')
})

test('a function that the loss interrupted yields a 504', async () => {
  const locks = closeAfterTest(connect('memory:'))
  const running = locks.run('order', async (lease) => {
    await locks.admin.forceRelease('order', lease.fencingToken)
    await lease.renew()
    lease.assertHeld()
  })
  const response = await running.catch(recoverResult).catch(toHttpError)
  expect(response).toEqual({ status: 504, code: 'LEASE_LOST' })
})

test('a function that a shutdown interrupted yields a 503', async () => {
  const locks = connect('memory:')
  const running = locks.run('order', ({ signal }) =>
    Promise.all([sleep(60_000, undefined, { signal }), locks.close()]),
  )
  expect(await running.catch(toHttpError)).toEqual({ status: 503, code: 'CLOSED' })
})
