/**
 * OAuth token refresh on a server. Many providers accept a refresh token only once, and revoke the
 * login if the token is reused. The replicas of a service keep their users' tokens in PostgreSQL,
 * and take one lock for each login, so that one replica refreshes the token for all of them.
 *
 * Write `refresh`, create this table, set `HOLDFAST_URL` and `DATABASE_URL`, and import the two
 * functions into your service.
 *
 *     CREATE TABLE logins (id text PRIMARY KEY, access text, refresh text);
 *
 * - Don't save the token through a guard. After a lost lease, a guard rejects the write, and so
 *   discards the only refresh token that still works. The `UPDATE` compares the old refresh token
 *   instead, so it succeeds without the lock, but never overwrites a newer login.
 * - After `LEASE_LOST`, don't refresh again right away. The request may still be in flight, and the
 *   function saves its result even after `run` has rejected.
 * - A lost lease can still cause a second refresh, if another replica gets the lock before the new
 *   token is saved. A longer `ttl` makes that less likely.
 * - Let the request finish during a deploy, with a graceful shutdown.
 */
import { connect } from 'holdfast'
import { Pool } from 'pg'

interface Login {
  readonly access: string
  readonly refresh: string
}

const connectionString = process.env['DATABASE_URL']
if (!connectionString) throw new Error('set DATABASE_URL to the database of your logins')

const pool = new Pool({ connectionString })
pool.on('error', console.error) // or a database restart crashes the process
const locks = connect(process.env['HOLDFAST_URL'])
// With a limited `maxHold`, a second replica would reuse the refresh token during a slow request.
const options = { wait: '30s', maxHold: Infinity } as const

export async function readLogin(id: string): Promise<Login> {
  const { rows } = await pool.query<Login>('SELECT access, refresh FROM logins WHERE id = $1', [id])
  if (!rows[0]) throw new Error(`${id} is not logged in`)
  return rows[0]
}

/** Call this when `old` is rejected or about to expire. */
export function refreshLogin(id: string, old: Login): Promise<Login> {
  return locks.run(`login:${id}`, options, async (lease) => {
    // Another replica may have refreshed the token while this one was waiting.
    const current = await readLogin(id)
    if (current.access !== old.access) return current
    lease.assertHeld()
    // Once the request is sent, always save its result: the old refresh token may no longer work.
    const next = await refresh(current.refresh)
    const { rowCount } = await pool.query(
      'UPDATE logins SET access = $1, refresh = $2 WHERE id = $3 AND refresh = $4',
      [next.access, next.refresh, id, current.refresh],
    )
    // No row matches if the login has been replaced or deleted meanwhile.
    return rowCount === 1 ? next : readLogin(id)
  })
}

// Your code: replace the placeholders below.

/** Exchanges the refresh token for new tokens at your OAuth provider. */
async function refresh(_refreshToken: string): Promise<Login> {
  throw new Error('refresh is not implemented')
}
