import { expect, test } from 'vitest'
import { resolvePolicy } from '../../../src/core/request/policy.ts'

test('a field that is missing keeps its default', () => {
  const policy = resolvePolicy({ claimTimeoutMs: 3000 })
  expect(policy).toMatchObject({ claimTimeoutMs: 3000, ttlMs: 15_000, waiterTtlMs: 120_000 })
})
