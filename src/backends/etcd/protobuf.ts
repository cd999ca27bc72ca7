/**
 * The subset of the Protocol Buffers wire format that etcd needs. A schema lists the number and
 * type of each field of each message.
 *
 * The encoder omits `undefined` fields. The decoder fills in defaults for missing fields and skips
 * unknown ones. See https://protobuf.dev/programming-guides/encoding/
 */

/**
 * The default value of each scalar type. `int` is an int64 that fits in 53 bits, such as a revision
 * or a count; `id` is an arbitrary int64.
 */
const SCALAR_DEFAULTS = {
  int: 0,
  id: 0n,
  bool: false,
  bytes: Buffer.alloc(0) as Buffer,
  string: '',
}
type Scalars = typeof SCALAR_DEFAULTS

/** A field definition. `type` is a scalar type or the name of a message. */
type Field = readonly [number: number, type: string, repeated?: 'repeated']
export type Schema = Readonly<Record<string, Readonly<Record<string, Field>>>>

type NonRepeatedValue<S extends Schema, K> = K extends keyof Scalars
  ? Scalars[K]
  : K extends keyof S
    ? DecodedMessage<S, K>
    : never
type FieldValue<S extends Schema, F extends Field> = F extends readonly [number, string, 'repeated']
  ? readonly NonRepeatedValue<S, F[1]>[]
  : NonRepeatedValue<S, F[1]> | (F[1] extends keyof S ? undefined : never)

/** A decoded message. Scalar fields have defaults, so only nested messages can be `undefined`. */
export type DecodedMessage<S extends Schema, N extends keyof S> = {
  readonly [F in keyof S[N]]: FieldValue<S, S[N][F]>
}

/** A message to encode, in which every field is optional. */
export type DeepPartial<T> = T extends Buffer
  ? T
  : T extends readonly (infer E)[]
    ? readonly DeepPartial<E>[]
    : { readonly [F in keyof T]?: DeepPartial<T[F]> }

// Wire types
const VARINT = 0
const FIXED64 = 1
const LENGTH_DELIMITED = 2
const FIXED32 = 5

export class Codec<S extends Schema> {
  readonly #schema: S

  constructor(schema: S) {
    this.#schema = schema
  }

  /** @param prefixBytes - The number of bytes to reserve in front of the message. */
  encode<N extends keyof S>(
    name: N,
    message: DeepPartial<DecodedMessage<S, N>>,
    prefixBytes = 0,
  ): Buffer {
    const parts: Buffer[] = [Buffer.alloc(prefixBytes)]
    for (const [field, [number, type, repeated]] of Object.entries(this.#schema[name]!)) {
      const value = (message as Record<string, unknown>)[field]
      if (value === undefined) continue
      for (const item of repeated ? (value as readonly unknown[]) : [value])
        parts.push(...this.#encodeField(number, type, item))
    }
    return Buffer.concat(parts)
  }

  /** @throws Error if the bytes are truncated or malformed. */
  decode<N extends keyof S>(name: N, bytes: Buffer): DecodedMessage<S, N> {
    const fields = Object.entries(this.#schema[name]!)
    const message: Record<string, unknown> = {}
    for (const [field, [, type, repeated]] of fields)
      message[field] = repeated ? [] : SCALAR_DEFAULTS[type as keyof Scalars]
    for (const [number, value] of readFields(bytes)) {
      const definition = fields.find(([, item]) => item[0] === number)
      if (!definition) continue
      const [field, [, type, repeated]] = definition
      if (repeated) (message[field] as unknown[]).push(this.#decodeValue(type, value))
      else message[field] = this.#decodeValue(type, value)
    }
    return message as DecodedMessage<S, N>
  }

  /** Encodes one field: its tag (field number and wire type), followed by its value. */
  #encodeField(number: number, type: string, value: unknown): Buffer[] {
    if (type === 'int' || type === 'id' || type === 'bool')
      return [
        encodeVarint(number * 8 + VARINT),
        encodeVarint(BigInt.asUintN(64, BigInt(value as number | bigint | boolean))),
      ]
    const isMessage = type in this.#schema
    const bytes = isMessage
      ? this.encode(type, value as DeepPartial<DecodedMessage<S, string>>)
      : Buffer.from(value as string)
    return [encodeVarint(number * 8 + LENGTH_DELIMITED), encodeVarint(bytes.length), bytes]
  }

  #decodeValue(type: string, value: bigint | Buffer): unknown {
    if (type === 'int') return Number(value)
    if (type === 'bool') return value !== 0n
    if (type === 'string') return value.toString()
    return type in this.#schema ? this.decode(type, value as Buffer) : value
  }
}

/** Encodes a varint: seven bits per byte, least significant first. */
function encodeVarint(value: number | bigint): Buffer {
  const bytes: number[] = []
  let rest = BigInt(value)
  for (; rest > 0x7fn; rest >>= 7n) bytes.push(Number(rest & 0x7fn) | 0x80)
  return Buffer.from([...bytes, Number(rest)])
}

/** Yields the number and raw value of each field of an encoded message. */
function* readFields(bytes: Buffer): Generator<readonly [field: number, value: bigint | Buffer]> {
  let offset = 0
  /** Advances by `length` bytes, and returns the previous offset. */
  const advance = (length: number): number => {
    offset += length
    if (offset > bytes.length)
      throw new Error('protocol buffers: a message ends in the middle of a field')
    return offset - length
  }
  const readVarint = (): bigint => {
    let value = 0n
    for (let bits = 0n; ; bits += 7n) {
      const byte = bytes[advance(1)]!
      value |= BigInt(byte & 0x7f) << bits
      if (byte < 0x80) return BigInt.asIntN(64, value)
    }
  }
  while (offset < bytes.length) {
    const tag = Number(readVarint())
    const field = tag >>> 3
    const wireType = tag & 7
    if (wireType === VARINT) yield [field, readVarint()]
    else if (wireType === LENGTH_DELIMITED)
      yield [field, bytes.subarray(advance(Number(readVarint())), offset)]
    else if (wireType === FIXED64 || wireType === FIXED32) advance(wireType === FIXED64 ? 8 : 4)
    else throw new Error(`protocol buffers: unknown wire type ${wireType}`)
  }
}
