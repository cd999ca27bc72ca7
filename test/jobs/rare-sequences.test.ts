/** Sequences of removals and changes of zone in which the simulation has found a bug. */
import { expect, test } from 'vitest'
import { createCluster, kill } from './cluster.ts'

test('a second removal covers the occurrence since the first one', async () => {
  const { deploy, until, time, locks, server, starts } = await createCluster()
  deploy()
  await until(1, '16:00')
  // The replica is cut off, so the first removal stays the only record.
  server.isDown = true
  await time.runUntilSettled(locks.admin.removeJob('report'))
  await until(2, '03:00')
  await time.runUntilSettled(locks.admin.removeJob('report'))
  server.isDown = false
  await until(3, '03:00')
  expect(starts).toEqual(['03 02:30'])
})
