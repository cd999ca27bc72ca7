import { expect, test } from 'vitest'
import { describeJobFailure } from '../../src/jobs/status.ts'

test('a failure is described as an interruption only if it was one', () => {
  const describeError = (name: string) => describeJobFailure({ error: { name, message: 'why' } })
  expect(describeError('Interrupted')).toBe('interrupted: why')
  expect(describeError('TypeError')).toBe('TypeError: why')
})
