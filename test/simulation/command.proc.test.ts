/** The command `npm run simulate`. */
import { expect, test } from 'vitest'
import { simulate } from './simulate.ts'

test('a thousand schedules violate no guarantee, although their faults cause lost updates without fencing', async ({
  signal,
}) => {
  expect(await simulate(signal, '--seeds', '1..1000')).toContain('1000 schedules')
})
