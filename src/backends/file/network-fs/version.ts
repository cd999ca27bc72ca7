/**
 * The file format of one version of a lock's queue on a network file system: a header line and a
 * body line, each with a checksum.
 */

import { decodeChecksummed, forEachLine, encodeChecksummed } from '../log-line.ts'

export interface QueueVersion {
  readonly name: string
  /** The wall-clock time by which all holders and waiters in this version of the queue expire. */
  readonly expiresAt: number
  /** The compare-and-swap version. */
  readonly version: string
  readonly value: string
  /** The most recent versions that this one descends from, starting with its parent. */
  readonly ancestors: readonly string[]
}

export type VersionFile = { readonly number: number } & (
  | ({ readonly state: 'intact' } & QueueVersion)
  /** Truncated, zeroed or overwritten, even with another version. */
  | { readonly state: 'damaged' }
)

export function encodeVersionFile(
  number: number,
  { name, expiresAt, version, value, ancestors }: QueueVersion,
): Buffer {
  const lines = [
    { number, name, expiresAt },
    { version, value, ancestors },
  ]
  return Buffer.concat(lines.map((line) => encodeChecksummed(JSON.stringify(line))))
}

/**
 * Decodes a version file, or reports that it is damaged.
 *
 * @param number - The version number in the file's name.
 */
export function decodeVersionFile(number: number, bytes: Buffer): VersionFile {
  const lines: (string | undefined)[] = []
  forEachLine(bytes, (line) => lines.push(decodeChecksummed(line)) < 2)
  const [headerJson, bodyJson] = lines
  if (headerJson === undefined || bodyJson === undefined) return { number, state: 'damaged' }
  const header = JSON.parse(headerJson) as { readonly number: number } & Pick<
    QueueVersion,
    'name' | 'expiresAt'
  >
  if (header.number !== number) return { number, state: 'damaged' }
  return {
    ...header,
    ancestors: [],
    ...(JSON.parse(bodyJson) as Pick<QueueVersion, 'version' | 'value'>),
    state: 'intact',
  }
}
