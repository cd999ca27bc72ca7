import crypto from 'node:crypto'
import { expect, onTestFinished, test, vi } from 'vitest'
import { TokenPool } from '../../src/runtime/token-pool.ts'

test('tokens have 128 bits and are unique across refills', () => {
  const pool = new TokenPool()
  const tokens = Array.from({ length: 1000 }, () => pool.take(5000))
  expect(new Set(tokens).size).toBe(tokens.length)
  for (const token of tokens) expect(Buffer.from(token, 'base64url')).toHaveLength(16)
})

test.each([1000, -1000])('unused bytes are discarded when the clock moves by %i ms', (byMs) => {
  onTestFinished(() => void vi.restoreAllMocks())
  const refills = vi.spyOn(crypto, 'randomBytes')
  const pool = new TokenPool()
  pool.take(5000)
  pool.take(5000)
  expect(refills).toHaveBeenCalledTimes(1)
  pool.take(5000 + byMs)
  expect(refills).toHaveBeenCalledTimes(2)
})
