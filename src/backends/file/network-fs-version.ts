/**
 * One version of a lock's queue on a drive: a header line and a body line, each with a checksum.
 * The header alone says when the queue expires, so a file that is cut off can be replaced safely.
 */
import { decodeText, eachLine, encodeText } from './log-line.ts'

export interface Version {
  readonly name: string
  /** All entries have expired by this time, unless a later version exists. */
  readonly endsAt: number
  /** `''`: there is no queue. */
  readonly version: string
  readonly text: string
}

export type VersionFile = { readonly number: number } & (
  | ({ readonly state: 'intact' } & Version)
  /** Only the header is intact. */
  | ({ readonly state: 'truncated' } & Pick<Version, 'name' | 'endsAt'>)
  /** Empty or zeroed, as after a crash, or overwritten with another version. */
  | { readonly state: 'erased' }
  | { readonly state: 'garbage' }
)

export function encodeVersion(number: number, { name, endsAt, version, text }: Version): Buffer {
  const lines = [
    { number, name, endsAt },
    { version, text },
  ]
  return Buffer.concat(lines.map((line) => encodeText(JSON.stringify(line))))
}

/** @param number the name of the file */
export function decodeVersion(number: number, bytes: Buffer): VersionFile {
  const lines: (string | undefined)[] = []
  eachLine(bytes, (line) => lines.push(decodeText(line)) < 2)
  const [headerJson, bodyJson] = lines
  if (headerJson === undefined)
    return { number, state: bytes.every((byte) => byte === 0) ? 'erased' : 'garbage' }
  const header = JSON.parse(headerJson) as { readonly number: number } & Pick<
    Version,
    'name' | 'endsAt'
  >
  if (header.number !== number) return { number, state: 'erased' }
  if (bodyJson === undefined) return { ...header, state: 'truncated' }
  return {
    ...header,
    ...(JSON.parse(bodyJson) as Pick<Version, 'version' | 'text'>),
    state: 'intact',
  }
}
