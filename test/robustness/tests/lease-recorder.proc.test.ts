/** The history must not claim that a holder relied on its lease for longer than it did. */

import { expect, onTestFinished, test, vi } from 'vitest'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { LeaseRecorder } from '../fault-injection/lease-recorder.ts'

test('a pause right after assertHeld() does not move the recorded check', async () => {
  let now = 1000
  const clock = vi.spyOn(realRuntime, 'monotonicMs').mockImplementation(() => now)
  onTestFinished(() => clock.mockRestore())
  const checks: number[] = []
  const recorder = new LeaseRecorder('w1', {
    record: (_, { kind }, at = now) => void (kind === 'checked' && checks.push(at)),
  })
  const lease = {
    signal: new AbortController().signal,
    remainingMs: 2000,
    assertHeld: () => void (now += 60_000),
    release: async () => 'released' as const,
  }
  const hold = await recorder.acquire({
    names: ['a'],
    waits: true,
    take: async () => lease,
    fencingTokens: () => [1n],
  })
  hold?.check()
  expect(checks).toEqual([1000])
})

test('a signal that has aborted before the recorder received the lease is recorded as a loss', async () => {
  const kinds: string[] = []
  const recorder = new LeaseRecorder('w1', { record: (_, { kind }) => void kinds.push(kind) })
  const signal = AbortSignal.abort({ code: 'LEASE_LOST', reason: 'expired' })
  await recorder.acquire({
    names: ['a'],
    waits: true,
    take: async () => ({
      signal,
      remainingMs: 0,
      assertHeld: () => signal.throwIfAborted(),
      release: async () => 'lost' as const,
    }),
    fencingTokens: () => [1n],
  })
  expect(kinds).toEqual(['invoked', 'granted', 'lost'])
})
