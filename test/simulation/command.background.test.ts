/** The command `npm run simulate`. */

import { expect, test } from 'vitest'
import { simulate } from './simulate.ts'

test('schedules violate no guarantee, although their faults cause lost updates without fencing', async ({
  signal,
}) => {
  expect(await simulate(signal, '--seeds', '1..100')).toMatch(
    /100 schedules, .* no violation; the unguarded registers lost [1-9]/,
  )
})

test('a scan adds up the effects and the coverage of its workers', async ({ signal }) => {
  // Each worker only has time for one schedule.
  const args = '--minutes 0.00001 --first-seed 1 --model register,etcd --workers 2 --coverage'
  const output = await simulate(signal, ...args.split(' '))
  expect(output).toMatch(/Effects of faults: +cas +etcd\n/)
  expect(output).not.toContain('% of 0 lines')
  expect(output).toMatch(/ store\/ +[3-8]\d\.\d% of/)
  expect(output).toMatch(/backends\/etcd\/ +[3-8]\d\.\d% of/)
  expect(output).toMatch(/backends\/redis\/ +\d\.\d% of/)
  expect(output).toMatch(/^passed: 2 schedules/m)
})
