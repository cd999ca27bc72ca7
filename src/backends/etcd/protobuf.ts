/**
 * The wire format of protocol buffers, as far as etcd needs it. A schema has a table for each message, with the number and the kind of each
 * field.
 *
 * The writer leaves out fields that are `undefined`, and the other side uses their defaults. The reader uses defaults for missing fields,
 * and skips fields that the table does not know. The format: https://protobuf.dev/programming-guides/encoding/
 */

/** The default of each kind. An `int` is an int64 that stays within 53 bits, as a revision or a count does; an `id` is any int64. */
const DEFAULTS = { int: 0, id: 0n, bool: false, bytes: Buffer.alloc(0) as Buffer, text: '' }
type Plain = typeof DEFAULTS

/** A field: its number, its kind or the name of a message, and `'many'` if it is repeated. */
type Field = readonly [number: number, kind: string, many?: 'many']
export type Schema = Readonly<Record<string, Readonly<Record<string, Field>>>>

type One<S extends Schema, K> = K extends keyof Plain
  ? Plain[K]
  : K extends keyof S
    ? MessageOf<S, K>
    : never
type ValueOf<S extends Schema, F extends Field> = F extends readonly [number, string, 'many']
  ? readonly One<S, F[1]>[]
  : One<S, F[1]> | (F[1] extends keyof S ? undefined : never)

/** A message as it is received. Only a message in it can be missing. */
export type MessageOf<S extends Schema, N extends keyof S> = {
  readonly [F in keyof S[N]]: ValueOf<S, S[N][F]>
}

/** A message as it is sent. Each field can be left out. */
export type Draft<T> = T extends Buffer
  ? T
  : T extends readonly (infer E)[]
    ? readonly Draft<E>[]
    : { readonly [F in keyof T]?: Draft<T[F]> }

const [VARINT, FIXED64, LENGTH, FIXED32] = [0, 1, 2, 5]

export class Codec<S extends Schema> {
  readonly #schema: S

  constructor(schema: S) {
    this.#schema = schema
  }

  /** @param before how many bytes to leave free in front of the message */
  encode<N extends keyof S>(name: N, message: Draft<MessageOf<S, N>>, before = 0): Buffer {
    const parts: Buffer[] = [Buffer.alloc(before)]
    for (const [field, [number, kind, many]] of Object.entries(this.#schema[name]!)) {
      const value = (message as Record<string, unknown>)[field]
      if (value === undefined) continue
      for (const each of many ? (value as readonly unknown[]) : [value])
        parts.push(...this.#encoded(number, kind, each))
    }
    return Buffer.concat(parts)
  }

  /** @throws Error if the bytes are not such a message */
  decode<N extends keyof S>(name: N, bytes: Buffer): MessageOf<S, N> {
    const fields = Object.entries(this.#schema[name]!)
    const message: Record<string, unknown> = {}
    for (const [field, [, kind, many]] of fields)
      message[field] = many ? [] : DEFAULTS[kind as keyof Plain]
    for (const [number, value] of fieldsIn(bytes)) {
      const known = fields.find(([, each]) => each[0] === number)
      if (!known) continue
      const [field, [, kind, many]] = known
      if (many) (message[field] as unknown[]).push(this.#decoded(kind, value))
      else message[field] = this.#decoded(kind, value)
    }
    return message as MessageOf<S, N>
  }

  /** A field: its number with its wire type, and its value. */
  #encoded(number: number, kind: string, value: unknown): Buffer[] {
    if (kind === 'int' || kind === 'id' || kind === 'bool')
      return [
        varint(number * 8 + VARINT),
        varint(BigInt.asUintN(64, BigInt(value as number | bigint | boolean))),
      ]
    const isMessage = kind in this.#schema
    const bytes = isMessage
      ? this.encode(kind, value as Draft<MessageOf<S, string>>)
      : Buffer.from(value as string)
    return [varint(number * 8 + LENGTH), varint(bytes.length), bytes]
  }

  #decoded(kind: string, value: bigint | Buffer): unknown {
    if (kind === 'int') return Number(value)
    if (kind === 'bool') return value !== 0n
    if (kind === 'text') return value.toString()
    return kind in this.#schema ? this.decode(kind, value as Buffer) : value
  }
}

/** Seven bits in each byte, the lowest first. */
function varint(value: number | bigint): Buffer {
  const bytes: number[] = []
  let rest = BigInt(value)
  for (; rest > 0x7fn; rest >>= 7n) bytes.push(Number(rest & 0x7fn) | 0x80)
  return Buffer.from([...bytes, Number(rest)])
}

/** The fields of a message, as they travel: the number of each, and its value. */
function* fieldsIn(bytes: Buffer): Generator<readonly [field: number, value: bigint | Buffer]> {
  let at = 0
  /** Skip this many bytes. @returns where they begin */
  const pass = (length: number): number => {
    at += length
    if (at > bytes.length)
      throw new Error('protocol buffers: a message ends in the middle of a field')
    return at - length
  }
  const number = (): bigint => {
    let value = 0n
    for (let bits = 0n; ; bits += 7n) {
      const byte = bytes[pass(1)]!
      value |= BigInt(byte & 0x7f) << bits
      if (byte < 0x80) return BigInt.asIntN(64, value)
    }
  }
  while (at < bytes.length) {
    const tag = Number(number())
    const [field, type] = [tag >>> 3, tag & 7]
    if (type === VARINT) yield [field, number()]
    else if (type === LENGTH) yield [field, bytes.subarray(pass(Number(number())), at)]
    else if (type === FIXED64 || type === FIXED32) pass(type === FIXED64 ? 8 : 4)
    else throw new Error(`protocol buffers: there is no wire type ${type}`)
  }
}
