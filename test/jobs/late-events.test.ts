/** Requests, shutdowns and deadlines between the return of a job's function and its record. */

import { expect, test } from 'vitest'
import type { LeaseHandle } from '../../src/core/lease/lease-handle.ts'
import type { JobContext } from '../../src/index.ts'
import { collectWarnings, createWorld } from '../harness/helpers/world.ts'
import { EPOCH } from './helpers.ts'

/** Replies are slow, so a run is still recording its outcome 1 ms after its function has returned. */
function setUp(grace = 0) {
  const world = createWorld({
    grace,
    plan: (op) => (op === 'event' ? { lose: 'request' } : { replyMs: 20 }),
  })
  const run = (fn: (context: JobContext) => unknown) =>
    world.time.runUntilSettled(world.locks.job('a', { cron: '@daily', maxHold: 2000 }, fn).run())
  const readSuccess = async () => (await world.peer.locks.admin.inspectJob('a'))?.lastSuccess
  return { ...world, run, readSuccess }
}

test('a release request neither discards the run nor aborts its signal', async () => {
  const { runtime, run, readSuccess } = setUp()
  const result = await run(({ lease, signal }) => {
    // Holders poll for requests once a second, so a real request cannot be timed this precisely.
    runtime.after(1, () => (lease as LeaseHandle).dispatchEvent('release-requested', 'an operator'))
    return signal
  })
  expect(result).toMatchObject({ status: 'ran', value: { aborted: false } })
  expect(await readSuccess()).toBeDefined()
})

test.for([0, 10_000])('maxHold does not discard the run, with a grace of %i ms', async (grace) => {
  const { time, runtime, run, readSuccess } = setUp(grace)
  expect(await run(() => runtime.after(1, () => time.block(2000)))).toMatchObject({ status: 'ran' })
  expect((await readSuccess())?.finishedAt.getTime()).toBeLessThan(EPOCH + 2000)
})

test('close() neither discards the run nor warns', async () => {
  const warnings = collectWarnings()
  const { time, locks, runtime, run } = setUp()
  expect(await run(() => runtime.after(1, () => void locks.close()))).toMatchObject({
    status: 'ran',
  })
  await time.runUntilSettled(locks.close())
  expect(warnings).toEqual([])
})

test('a removal during the run is noticed although maxHold elapses right after it', async () => {
  const { time, peer, runtime, run, readSuccess } = setUp()
  const running = run(async ({ lease }) => {
    await peer.locks.admin.forceRelease('a', lease.fencingToken)
    runtime.after(21, () => time.block(2000))
  })
  await expect(running).rejects.toMatchObject({ reason: 'force-released' })
  expect(await readSuccess()).toBeUndefined()
})
