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

test('a move east by more than a day reports the date that it skips', async () => {
  const { deploy, until, starts, warnings } = await createCluster()
  const west = deploy({ timeZone: 'Pacific/Pago_Pago' })
  // The run for the 3rd is an hour away in the west, and that for the 4th is due in the east.
  await until(3, '12:45')
  kill([west])
  deploy({ timeZone: 'Pacific/Kiritimati' })
  await until(3, '14:00')
  expect(starts).toEqual(['02 13:30', '03 12:45'])
  expect(warnings).toEqual([
    expect.stringMatching(/JOB_MISSED: .* its occurrence of 2026-01-02T12:30:00.000Z/),
  ])
})
