/** The codec, with the examples of the protobuf documentation, and with random messages that are encoded and decoded. */
import fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { Codec } from '../../../src/backends/etcd/protobuf.ts'

const schema = new Codec({
  Inner: { a: [1, 'int'] },
  Text: { b: [2, 'string'] },
  Outer: { c: [3, 'Inner'] },
  Signed: { a: [1, 'id'] },
  Some: { count: [1, 'int'] },
  Level: { raw: [1, 'bytes'], inner: [2, 'Level'], last: [3, 'int'] },
  Whole: {
    count: [1, 'int'],
    id: [2, 'id'],
    yes: [3, 'bool'],
    raw: [4, 'bytes'],
    text: [5, 'string'],
    inner: [6, 'Inner'],
    many: [7, 'int', 'repeated'],
    inners: [8, 'Inner', 'repeated'],
    far: [1000, 'int'],
  },
} as const)
const EMPTY = {
  count: 0,
  id: 0n,
  yes: false,
  raw: Buffer.alloc(0),
  text: '',
  many: [],
  inners: [],
  far: 0,
}
const read = (name: 'Inner' | 'Outer' | 'Signed', hex: string): unknown =>
  schema.decode(name, Buffer.from(hex, 'hex'))

// https://protobuf.dev/programming-guides/encoding/
describe('the examples of the format', () => {
  test('150 in field 1', () => {
    expect(schema.encode('Inner', { a: 150 }).toString('hex')).toBe('089601')
    expect(read('Inner', '089601')).toEqual({ a: 150 })
  })

  test('the text "testing" in field 2, and a message in field 3', () => {
    expect(schema.encode('Text', { b: 'testing' }).toString('hex')).toBe('120774657374696e67')
    expect(schema.encode('Outer', { c: { a: 150 } }).toString('hex')).toBe('1a03089601')
    expect(read('Outer', '1a03089601')).toEqual({ c: { a: 150 } })
  })

  test('-2 is ten bytes', () => {
    expect(schema.encode('Signed', { a: -2n }).toString('hex')).toBe('08feffffffffffffffff01')
    expect(read('Signed', '08feffffffffffffffff01')).toEqual({ a: -2n })
    // etcd sends this ttl for a lease that is gone.
    expect(read('Inner', '08ffffffffffffffffff01')).toEqual({ a: -1 })
  })
})

test('a message in a message in a message, of any length, in front of others, behind room for a frame', () => {
  // The length takes one byte more from 128 and from 16,384 on.
  const lengths = [0, 1, 2, ...range(110, 135), ...range(16_360, 16_390), 100_000]
  for (const length of lengths) {
    const raw = Buffer.alloc(length, length % 251)
    const message = {
      raw: Buffer.from('a'),
      inner: { raw, inner: { raw, last: 1 }, last: 300 },
      last: 2,
    }
    const bytes = schema.encode('Level', message, 5)
    expect(schema.decode('Level', bytes.subarray(5)), String(length)).toEqual(message)
  }
  expect(schema.encode('Level', { last: 1 }, 5).subarray(5).toString('hex')).toBe('1801')
})

function range(from: number, to: number): number[] {
  return Array.from({ length: to - from }, (_, index) => from + index)
}

const int = fc.oneof(fc.nat(), fc.maxSafeNat())
const messages = fc.record({
  count: int,
  id: fc.bigInt({ min: -(2n ** 63n), max: 2n ** 63n - 1n }),
  yes: fc.boolean(),
  raw: fc.uint8Array({ maxLength: 600 }).map((bytes) => Buffer.from(bytes)),
  text: fc.string({ unit: 'grapheme' }),
  inner: fc.record({ a: int }),
  many: fc.array(int),
  inners: fc.array(fc.record({ a: int })),
  far: int,
})

test('what was written is read', () => {
  fc.assert(
    fc.property(messages, (message) => {
      expect(schema.decode('Whole', schema.encode('Whole', message))).toEqual(message)
    }),
  )
})

test('what is left out has its default, and what is not known is skipped', () => {
  expect(schema.decode('Whole', Buffer.alloc(0))).toEqual(EMPTY)
  fc.assert(
    fc.property(messages, (message) => {
      const { count } = message
      expect(schema.decode('Some', schema.encode('Whole', message))).toEqual({ count })
    }),
  )
  // A fixed64 in field 15, and a fixed32 in field 14.
  expect(read('Inner', '79010203040506070875010203040805')).toEqual({ a: 5 })
})

test('half a message is an error, and never a wrong message of its own making', () => {
  fc.assert(
    fc.property(messages, fc.double({ min: 0, max: 1, noNaN: true }), (message, share) => {
      const bytes = schema.encode('Whole', message)
      const half = bytes.subarray(0, Math.floor(share * bytes.length))
      try {
        schema.decode('Whole', half)
      } catch (error) {
        expect((error as Error).message).toMatch(/protocol buffers/)
      }
    }),
  )
  expect(() => read('Inner', '0896')).toThrow('in the middle of a field')
  expect(() => schema.decode('Whole', Buffer.from('2a05616263', 'hex'))).toThrow(
    'in the middle of a field',
  )
  expect(() => read('Inner', '1b')).toThrow('unknown wire type')
})
