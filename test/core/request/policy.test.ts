import { expect, test } from 'vitest'
import { memoryBackend } from '../../../src/backends/memory/index.ts'
import { resolvePolicy } from '../../../src/core/request/policy.ts'
import { connect } from '../../../src/index.ts'

test('a field that is missing or undefined keeps its default', () => {
  const policy = resolvePolicy({ claimTimeoutMs: 3000, ttlMs: undefined as never })
  expect(policy).toMatchObject({ claimTimeoutMs: 3000, ttlMs: 15_000, waiterTtlMs: 120_000 })
})

test.each([
  [null, "the backend's policy is null"],
  [{ claimTimeout: 3000 }, 'policy.claimTimeout of the backend is unknown; use only ttlMs,'],
  [{ waiterTtlMs: -1 }, 'use a positive number of milliseconds'],
  [{ renewalTtlMs: NaN }, 'use a positive number of milliseconds'],
  [{ ttlMs: '5s' }, 'use a positive number of milliseconds'],
  [{ detectsProcessExit: 'false' }, 'use a boolean'],
  [{ adaptRequest: {} }, 'use a function'],
])('connect rejects the policy %j', (policy, message) => {
  const backend = Object.assign(memoryBackend(), { policy: policy as never })
  expect(() => connect(backend)).toThrow(
    expect.objectContaining({
      code: 'INVALID_ARGUMENT',
      message: expect.stringContaining(message),
    }),
  )
})
