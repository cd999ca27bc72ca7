/** The format of one line of the log. `rotation.test.ts` decodes lines of every kind, also torn ones. */

import { expect, test } from 'vitest'
import {
  decodeChecksummed,
  decodeLine,
  encodeChecksummed,
  encodeLine,
  forEachLine,
  type LogLine,
  type LogOp,
} from '../../../src/backends/file/log-line.ts'
import type { LockRequest } from '../../../src/contract.ts'

const now = { monotonicMs: 1.5, wallMs: 7 }
const request: LockRequest = {
  name: 'n',
  ownerToken: 'i',
  weight: 1,
  capacity: 2,
  ttlMs: 30,
  waiterTtlMs: 20,
  blocking: true,
}

/** Encodes a line as in the file, without its newlines. */
function encodeBareLine(...ops: LogOp[]): Buffer {
  return encodeLine({ instance: 'x', now, ops }).subarray(1, -1)
}

const ops: readonly LogOp[] = [
  { op: 'acquire', request },
  { op: 'acquire', request: { ...request, metadata: 'me', blocking: false } },
  { op: 'acquire', request: { ...request, metadata: '' } },
  { op: 'renew', ref: { name: 'n', ownerToken: 'i' }, ttlMs: 30 },
  { op: 'release', ref: { name: 'n', ownerToken: 'i' }, retainMs: 5 },
  { op: 'forceRelease', name: 'n', fencingToken: 7 },
  { op: 'removeOwner', instance: 'other' },
  { op: 'reserveTokens', fencingToken: 9 },
  { op: 'seal' },
]

test('every operation round-trips, alone and among others', () => {
  for (const lineOps of [...ops.map((op) => [op]), ops]) {
    const line: LogLine = { instance: 'x', now, ops: lineOps }
    expect(decodeLine(encodeBareLine(...lineOps))).toStrictEqual(line)
  }
})

test('a line has a newline on both sides, and an eight-digit checksum of its text', () => {
  const bytes = encodeChecksummed('[159]')
  expect(bytes.toString()).toMatch(/^\n\[159\] [0-9a-f]{8}\n$/)
  expect(decodeChecksummed(bytes.subarray(1, -1))).toBe('[159]')
  // Some of these checksums must begin with a zero.
  const texts = Array.from({ length: 64 }, (_, index) =>
    encodeChecksummed(String(index)).toString(),
  )
  expect(texts.some((text) => /^\n\d+ 0/.test(text))).toBe(true)
  for (const [index, text] of texts.entries())
    expect(decodeChecksummed(Buffer.from(text.trim()))).toBe(String(index))
})

test('a line that is torn, or changed in any byte, is not decoded', () => {
  const intact = encodeBareLine(...ops)
  for (let end = 0; end < intact.length; end += 1) {
    expect(decodeLine(intact.subarray(0, end))).toBe(undefined)
    const changed = Buffer.from(intact)
    changed[end]! ^= 0x02
    // The character between the text and its checksum is not checked.
    if (end !== intact.length - 9) expect(decodeLine(changed), String(end)).toBe(undefined)
  }
  for (const invalid of ['', 'x', ' 00000000', 'x00000000'])
    expect(decodeChecksummed(Buffer.from(invalid))).toBe(undefined)
  expect(decodeChecksummed(encodeChecksummed('x').subarray(1, -1))).toBe('x')
})

test('forEachLine stops when the visitor returns false, and skips empty and unterminated lines', () => {
  const bytes = Buffer.from('\none\n\n\ntwo\nthree\nfo')
  const visit = (last?: string): [string[], number] => {
    const visited: string[] = []
    const consumedBytes = forEachLine(
      bytes,
      (line) => visited.push(line.toString()) > 0 && line.toString() !== last,
    )
    return [visited, consumedBytes]
  }
  expect(visit()).toEqual([['one', 'two', 'three'], 17])
  expect(visit('two')).toEqual([['one', 'two'], 11])
  expect(forEachLine(Buffer.from('fo'), () => true)).toBe(0)
})
