/** The format of one line of the log. `rotation.test.ts` decodes lines of every kind, also torn ones. */
import { expect, test } from 'vitest'
import type { LockRequest } from '../../../src/contract.ts'
import type { LogLine, LogOp } from '../../../src/backends/file/log-line.ts'
import {
  decodeLine,
  decodeChecksummed,
  forEachLine,
  encodeLine,
  encodeChecksummed,
} from '../../../src/backends/file/log-line.ts'

const now = { monotonicMs: 1.5, wallMs: 7 }
const entry: LockRequest = {
  name: 'n',
  ownerToken: 'i',
  weight: 1,
  capacity: 2,
  ttlMs: 30,
  waiterTtlMs: 20,
  blocking: true,
}

/** The line as in the file, without the line ends. */
function written(...ops: LogOp[]): Buffer {
  return encodeLine({ instance: 'x', now, ops }).subarray(1, -1)
}

const ops: readonly LogOp[] = [
  { op: 'acquire', request: entry },
  { op: 'acquire', request: { ...entry, metadata: 'me', blocking: false } },
  { op: 'acquire', request: { ...entry, metadata: '' } },
  { op: 'renew', ref: { name: 'n', ownerToken: 'i' }, ttlMs: 30 },
  { op: 'release', ref: { name: 'n', ownerToken: 'i' }, retainMs: 5 },
  { op: 'forceRelease', name: 'n', fencingToken: 7 },
  { op: 'removeOwner', instance: 'other' },
  { op: 'reserveTokens', fencingToken: 9 },
  { op: 'seal' },
]

test('every operation is read as it was written, alone and among others', () => {
  for (const each of [...ops.map((op) => [op]), ops]) {
    const line: LogLine = { instance: 'x', now, ops: each }
    expect(decodeLine(written(...each))).toStrictEqual(line)
  }
})

test('a line is closed on both sides, and its checksum is that of its text, eight digits wide', () => {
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

test('what is torn or changed in any byte is no line', () => {
  const whole = written(...ops)
  for (let end = 0; end < whole.length; end += 1) {
    expect(decodeLine(whole.subarray(0, end))).toBe(undefined)
    const changed = Buffer.from(whole)
    changed[end]! ^= 0x02
    // The character between the text and its checksum is not checked.
    if (end !== whole.length - 9) expect(decodeLine(changed), String(end)).toBe(undefined)
  }
  for (const nothing of ['', 'x', ' 00000000', 'x00000000'])
    expect(decodeChecksummed(Buffer.from(nothing))).toBe(undefined)
  expect(decodeChecksummed(encodeChecksummed('x').subarray(1, -1))).toBe('x')
})

test('lines are visited until one says no; empty ones are skipped, and one without its end is not read', () => {
  const bytes = Buffer.from('\none\n\n\ntwo\nthree\nfo')
  const visit = (last?: string): [string[], number] => {
    const seen: string[] = []
    const read = forEachLine(
      bytes,
      (line) => seen.push(line.toString()) > 0 && line.toString() !== last,
    )
    return [seen, read]
  }
  expect(visit()).toEqual([['one', 'two', 'three'], 17])
  expect(visit('two')).toEqual([['one', 'two'], 11])
  expect(forEachLine(Buffer.from('fo'), () => true)).toBe(0)
})
