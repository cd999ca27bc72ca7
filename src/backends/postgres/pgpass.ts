/**
 * Reads passwords from `~/.pgpass`, as `psql` does. `pg` prints a warning when it uses the file
 * itself, and postgres.js does not support it.
 */
import { readFileSync, statSync } from 'node:fs'
import { homedir } from 'node:os'
import { join } from 'node:path'
import { IS_WINDOWS } from '../shared/platform.ts'

interface PgpassLookupKey {
  readonly host: string
  readonly port: number
  readonly user: string
  readonly database?: string | undefined
}

/** Splits a line at colons. A backslash escapes a colon or backslash within a field. */
const FIELD_PATTERN = /(?:^|:)((?:\\.|[^:\\])*)/g

export function findPassword({
  host,
  port,
  user,
  database = user,
}: PgpassLookupKey): string | undefined {
  const wanted = [host.startsWith('/') ? 'localhost' : host, String(port), database, user]
  for (const line of readLinesIfOwnerOnly(getPgpassPath())) {
    if (line.startsWith('#')) continue
    const fields = [...line.matchAll(FIELD_PATTERN)].map(([, field]) =>
      field!.replaceAll(/\\(.)/g, '$1'),
    )
    if (wanted.every((value, index) => fields[index] === '*' || fields[index] === value))
      return fields[4]
  }
  return undefined
}

function getPgpassPath(): string {
  const { PGPASSFILE, APPDATA = '' } = process.env
  return (
    PGPASSFILE ||
    (IS_WINDOWS ? join(APPDATA, 'postgresql', 'pgpass.conf') : join(homedir(), '.pgpass'))
  )
}

/** Like `psql`, ignores a file that the group or other users can access. */
function readLinesIfOwnerOnly(file: string): readonly string[] {
  const { mode } = statSync(file, { throwIfNoEntry: false }) ?? {}
  if (mode === undefined || (!IS_WINDOWS && (mode & 0o077) !== 0)) return []
  return readFileSync(file, 'utf8').split(/\r?\n/)
}
