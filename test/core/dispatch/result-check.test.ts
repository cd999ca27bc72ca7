import { expect, test } from 'vitest'
import { isValidResult } from '../../../src/core/dispatch/result-check.ts'

test('a rejection is valid only for an acquire, and with fields of the right types', () => {
  const rejection = { status: 'rejected', reason: 'busy', retryAfterMs: 10 }
  expect(isValidResult('acquire', rejection)).toBe(true)
  expect(isValidResult('renew', rejection)).toBe(false)
  for (const damage of [{ retryAfterMs: NaN }, { holderMetadata: 7 }])
    expect(isValidResult('acquire', { ...rejection, ...damage })).toBe(false)
})
