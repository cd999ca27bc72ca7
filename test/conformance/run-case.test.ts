import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, onTestFinished, test, vi } from 'vitest'
import type { Harness } from '../../src/testing/conformance/harness.ts'
import { conformance, memoryBackend } from '../../src/testing/index.ts'
import { CASES, runCase } from './helpers/run-case.ts'
import { createRealTimeFixture } from './helpers/suite.ts'

test('the tests run every case of the published suite', () => {
  expect(Object.keys(CASES)).toEqual(
    conformance(() => expect.unreachable()).map(({ name }) => name),
  )
})

test.for([
  ['ERR_ASSERTION', 0],
  ['UNAVAILABLE', 3],
] as const)(
  'a case that never waits keeps its own TTL, and after %s has %i retries',
  async ([code, retryCount]) => {
    const print = vi.spyOn(console, 'error').mockImplementation(() => {})
    onTestFinished(() => print.mockRestore())
    const backend = memoryBackend()
    const ttls: number[] = []
    const check = async (harness: Harness): Promise<void> => {
      if (harness.backend !== backend) return
      ttls.push(harness.ttlMs)
      await sleep(harness.ttlMs)
      throw Object.assign(new Error('failed'), { code })
    }
    const createFixture = () => createRealTimeFixture(() => backend)
    const running = runCase(['a case', check], createFixture, { ttlMs: 5, untimedTtlMs: 20 })
    await expect(running).rejects.toThrow('failed')
    expect(ttls).toEqual(Array(retryCount + 1).fill(20))
    expect(print).toHaveBeenCalledTimes(retryCount)
  },
)

test('a case that waits reports the failure before its retry', async () => {
  const print = vi.spyOn(console, 'error').mockImplementation(() => {})
  onTestFinished(() => print.mockRestore())
  const check = async (harness: Harness): Promise<void> => {
    await harness.advanceByTtls(1)
    await sleep(harness.ttlMs)
    if (harness.ttlMs === 10) assert.fail('expired')
  }
  const createFixture = () => createRealTimeFixture(memoryBackend)
  expect(await runCase(['a case', check], createFixture, { ttlMs: 10 })).toBe('passed')
  expect(print).toHaveBeenCalledExactlyOnceWith(
    expect.stringMatching(
      /^RETRIED run-case.test.ts > a case, with a TTL of 10 ms and a lag of \d+ ms: .*expired$/,
    ),
  )
})

test.for([
  ['an error that lag cannot cause', { code: 'CLOSED', ttlMs: 10, advance: sleep }],
  ['a wrong result without lag', { code: 'ERR_ASSERTION', ttlMs: 3_600_000, advance: sleep }],
  ['a failure on simulated time', { code: 'ERR_ASSERTION', ttlMs: 10, advance: async () => {} }],
] as const)('a case that waits is not repeated after %s', async ([, { code, ttlMs, advance }]) => {
  let runCount = 0
  const check = async (harness: Harness): Promise<void> => {
    await harness.advanceByTtls(0)
    await sleep(10)
    runCount += 1
    throw Object.assign(new Error('failed'), { code })
  }
  const createFixture = () => ({ createBackend: memoryBackend, advance })
  await expect(runCase(['a case', check], createFixture, { ttlMs })).rejects.toThrow('failed')
  expect(runCount).toBe(1)
})
