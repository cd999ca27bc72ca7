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

/** A field of the schema, resolved once so that encoding and decoding need no lookups by name. */
interface CompiledField {
  readonly name: string
  /** The field number and wire type, as they precede the value on the wire. */
  readonly tag: number
  readonly isRepeated: boolean
  /** A scalar type, or the type of the nested message. */
  readonly type: keyof Scalars | MessageType
}

interface MessageType {
  readonly fields: CompiledField[]
  /** A sparse array, indexed by field number. */
  readonly fieldsByNumber: (CompiledField | undefined)[]
  /** The decoded form of an empty message. */
  readonly defaults: Record<string, unknown>
}

/** The default of every repeated field. The decoder replaces it when it reads the first item. */
const NO_ITEMS: readonly never[] = Object.freeze([])

export class Codec<S extends Schema> {
  readonly #types: Readonly<Record<keyof S, MessageType>>
  readonly #writer = new Writer()

  constructor(schema: S) {
    this.#types = compileSchema(schema) as Record<keyof S, MessageType>
  }

  /** @param prefixBytes - The number of zero bytes to reserve in front of the message. */
  encode<N extends keyof S>(
    name: N,
    message: DeepPartial<DecodedMessage<S, N>>,
    prefixBytes = 0,
  ): Buffer {
    this.#writer.start(prefixBytes)
    writeMessage(this.#writer, this.#types[name], message)
    return this.#writer.finish()
  }

  /**
   * Decodes a message. Its `bytes` fields are views of the input.
   *
   * @throws Error if the bytes are truncated or malformed.
   */
  decode<N extends keyof S>(name: N, bytes: Buffer): DecodedMessage<S, N> {
    return readMessage(new Reader(bytes), this.#types[name]) as DecodedMessage<S, N>
  }
}

function compileSchema(schema: Schema): Record<string, MessageType> {
  // Create all types before their fields, because messages can be recursive.
  const types: Record<string, MessageType> = {}
  for (const name of Object.keys(schema))
    types[name] = { fields: [], fieldsByNumber: [], defaults: {} }
  for (const [messageName, { fields, fieldsByNumber, defaults }] of Object.entries(types)) {
    for (const [name, [number, typeName, repeated]] of Object.entries(schema[messageName]!)) {
      const type = types[typeName] ?? (typeName as keyof Scalars)
      const isVarint = type === 'int' || type === 'id' || type === 'bool'
      const tag = number * 8 + (isVarint ? VARINT : LENGTH_DELIMITED)
      const field = { name, tag, type, isRepeated: repeated !== undefined }
      fields.push(field)
      fieldsByNumber[number] = field
      defaults[name] = repeated ? NO_ITEMS : SCALAR_DEFAULTS[typeName as keyof Scalars]
    }
  }
  return types
}

function writeMessage(writer: Writer, { fields }: MessageType, message: unknown): void {
  for (const field of fields) {
    const value = (message as Record<string, unknown>)[field.name]
    if (value === undefined) continue
    if (field.isRepeated) for (const item of value as unknown[]) writeField(writer, field, item)
    else writeField(writer, field, value)
  }
}

function writeField(writer: Writer, { tag, type }: CompiledField, value: unknown): void {
  writer.writeInt(tag)
  switch (type) {
    case 'int':
    case 'bool':
      return writer.writeInt(Number(value))
    case 'id':
      return writer.writeBigInt(value as bigint)
    case 'bytes':
      return writer.writeBytes(value as Buffer)
    case 'string':
      return writer.writeBytes(Buffer.from(value as string))
    default: {
      const start = writer.beginNested()
      writeMessage(writer, type, value)
      writer.endNested(start)
    }
  }
}

function readMessage(reader: Reader, { fieldsByNumber, defaults }: MessageType): unknown {
  const message = { ...defaults }
  while (reader.offset < reader.end) {
    const tag = reader.readInt()
    const field = fieldsByNumber[tag >>> 3]
    if (field?.tag !== tag) {
      reader.skip(tag & 7)
      continue
    }
    const value = readValue(reader, field.type)
    if (!field.isRepeated) message[field.name] = value
    else if (message[field.name] === NO_ITEMS) message[field.name] = [value]
    else (message[field.name] as unknown[]).push(value)
  }
  return message
}

function readValue(reader: Reader, type: CompiledField['type']): unknown {
  switch (type) {
    case 'int':
      return reader.readInt()
    case 'bool':
      return reader.readInt() !== 0
    case 'id':
      return reader.readBigInt()
    case 'bytes':
      return reader.readBytes()
    case 'string':
      return reader.readBytes().toString()
    default: {
      const outerEnd = reader.end
      reader.end = reader.readEndOfValue()
      const message = readMessage(reader, type)
      reader.end = outerEnd
      return message
    }
  }
}

/** A varint has seven bits per byte, least significant first. The eighth bit means "continued". */
const MAX_VARINT_BYTES = 10
/** Large enough for a full batch of transactions. A larger message gets a temporary buffer. */
const WRITER_BUFFER_BYTES = 64 * 1024

/** Writes one message at a time into a reused buffer. */
class Writer {
  readonly #reusedBuffer = Buffer.allocUnsafe(WRITER_BUFFER_BYTES)
  #buffer = this.#reusedBuffer
  #offset = 0

  start(prefixBytes: number): void {
    this.#buffer.fill(0, 0, prefixBytes)
    this.#offset = prefixBytes
  }

  /** Returns a copy of the bytes that were written since `start`. */
  finish(): Buffer {
    const bytes = Buffer.from(this.#buffer.subarray(0, this.#offset))
    this.#buffer = this.#reusedBuffer
    return bytes
  }

  writeInt(value: number): void {
    if (value < 0) return this.writeBigInt(BigInt(value))
    this.#ensureSpace(MAX_VARINT_BYTES)
    let rest = value
    // Divide instead of shifting, because bitwise operators truncate to 32 bits.
    for (; rest > 0x7f; rest = Math.floor(rest / 128))
      this.#buffer[this.#offset++] = (rest & 0x7f) | 0x80
    this.#buffer[this.#offset++] = rest
  }

  writeBigInt(value: bigint): void {
    // Split the value into its first four bytes and the rest, which both fit into a number.
    const unsigned = BigInt.asUintN(64, value)
    const low = Number(unsigned & 0xfffffffn)
    const high = Number(unsigned >> 28n)
    if (high === 0) return this.writeInt(low)
    this.#ensureSpace(MAX_VARINT_BYTES)
    for (let shift = 0; shift < 28; shift += 7)
      this.#buffer[this.#offset++] = ((low >>> shift) & 0x7f) | 0x80
    this.writeInt(high)
  }

  writeBytes(bytes: Buffer): void {
    this.writeInt(bytes.length)
    this.#ensureSpace(bytes.length)
    this.#buffer.set(bytes, this.#offset)
    this.#offset += bytes.length
  }

  /** Reserves one byte for the length of a nested message, and returns where the message starts. */
  beginNested(): number {
    this.writeInt(0)
    return this.#offset
  }

  /** Fills in the length of a nested message, and moves the message if its length needs room. */
  endNested(start: number): void {
    const length = this.#offset - start
    let extraBytes = 0
    for (let rest = length >>> 7; rest > 0; rest >>>= 7) extraBytes += 1
    this.#ensureSpace(extraBytes + MAX_VARINT_BYTES)
    if (extraBytes > 0) this.#buffer.copyWithin(start + extraBytes, start, this.#offset)
    this.#offset = start - 1
    this.writeInt(length)
    this.#offset += length
  }

  #ensureSpace(byteCount: number): void {
    const neededBytes = this.#offset + byteCount
    if (neededBytes > this.#buffer.length)
      this.#buffer = Buffer.concat([this.#buffer], 2 * neededBytes)
  }
}

class Reader {
  offset = 0
  /** The end of the innermost message that is being read. */
  end: number
  readonly #bytes: Buffer

  constructor(bytes: Buffer) {
    this.#bytes = bytes
    this.end = bytes.length
  }

  readInt(): number {
    const start = this.offset
    let value = 0
    for (let scale = 1; ; scale *= 128) {
      const byte = this.#readByte()
      value += (byte & 0x7f) * scale
      if (byte < 0x80) break
    }
    if (value <= Number.MAX_SAFE_INTEGER) return value
    // A negative number, which is encoded as its 64-bit two's complement.
    this.offset = start
    return Number(this.readBigInt())
  }

  readBigInt(): bigint {
    let low = 0
    for (let shift = 0; shift < 28; shift += 7) {
      const byte = this.#readByte()
      low |= (byte & 0x7f) << shift
      if (byte < 0x80) return BigInt(low)
    }
    let high = 0
    for (let scale = 1; scale < 2 ** 42; scale *= 128) {
      const byte = this.#readByte()
      high += (byte & 0x7f) * scale
      if (byte < 0x80) return BigInt.asIntN(64, (BigInt(high) << 28n) | BigInt(low))
    }
    throw new Error('protocol buffers: a varint is longer than 64 bits')
  }

  readBytes(): Buffer {
    const end = this.readEndOfValue()
    const bytes = this.#bytes.subarray(this.offset, end)
    this.offset = end
    return bytes
  }

  /** Reads the length of a length-delimited value, and returns the offset at which it ends. */
  readEndOfValue(): number {
    const length = this.readInt()
    return this.#getOffsetAfter(length)
  }

  /** Skips the value of an unknown field. */
  skip(wireType: number): void {
    if (wireType === VARINT) while (this.#readByte() >= 0x80);
    else if (wireType === LENGTH_DELIMITED) this.offset = this.readEndOfValue()
    else if (wireType === FIXED64) this.offset = this.#getOffsetAfter(8)
    else if (wireType === FIXED32) this.offset = this.#getOffsetAfter(4)
    else throw new Error(`protocol buffers: unknown wire type ${wireType}`)
  }

  #readByte(): number {
    this.offset = this.#getOffsetAfter(1)
    return this.#bytes[this.offset - 1]!
  }

  #getOffsetAfter(byteCount: number): number {
    if (byteCount < 0 || this.offset + byteCount > this.end)
      throw new Error('protocol buffers: a message ends in the middle of a field')
    return this.offset + byteCount
  }
}
