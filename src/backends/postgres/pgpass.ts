/** Finds passwords in the file that `psql` reads. Of the two clients, one warns about its own support for it, and the other has none. */
import { readFileSync, statSync } from 'node:fs'
import { homedir } from 'node:os'
import { join } from 'node:path'
import { WINDOWS } from '../shared/platform.ts'

interface Login {
  readonly host: string
  readonly port: number
  readonly user: string
  readonly database?: string | undefined
}

/** A colon or a backslash inside a field has a backslash before it. */
const FIELDS = /(?:^|:)((?:\\.|[^:\\])*)/g

export function passwordFor({ host, port, user, database = user }: Login): string | undefined {
  const wanted = [host.startsWith('/') ? 'localhost' : host, String(port), database, user]
  for (const line of linesOf(fileOfUser())) {
    if (line.startsWith('#')) continue
    const fields = [...line.matchAll(FIELDS)].map(([, field]) => field!.replaceAll(/\\(.)/g, '$1'))
    if (wanted.every((value, index) => fields[index] === '*' || fields[index] === value))
      return fields[4]
  }
  return undefined
}

function fileOfUser(): string {
  const { PGPASSFILE, APPDATA = '' } = process.env
  return (
    PGPASSFILE ||
    (WINDOWS ? join(APPDATA, 'postgresql', 'pgpass.conf') : join(homedir(), '.pgpass'))
  )
}

/** Like `psql`, this ignores a file that others may read. */
function linesOf(file: string): readonly string[] {
  const { mode } = statSync(file, { throwIfNoEntry: false }) ?? {}
  if (mode === undefined || (!WINDOWS && (mode & 0o077) !== 0)) return []
  return readFileSync(file, 'utf8').split(/\r?\n/)
}
