/**
 * OAuth token refresh in a CLI tool. Several instances of a tool often share one login, and find at
 * the same moment that its access token has expired. Many providers accept a refresh token only
 * once, and revoke the login if the token is reused. With a file lock, one instance refreshes the
 * token for all of them, without a server.
 *
 * Write `refresh`, replace `.my-tool` with your tool's directory, and import the two functions.
 *
 * If an instance is killed before it saves the new token, that token is lost, and no lock can help.
 * The notes on sandboxes and suspended instances in cli-file-locks.ts apply here too.
 */
import { readFileSync, renameSync, writeFileSync } from 'node:fs'
import { homedir } from 'node:os'
import { join } from 'node:path'
import { connect } from 'holdfast'

interface Token {
  readonly access: string
  readonly refresh: string
}

// `handleSignals` makes Ctrl-C wait for a refresh in flight.
const locks = connect('file:~/.my-tool/locks', { handleSignals: true })
const file = join(homedir(), '.my-tool', 'token.json')

export const readToken = (): Token => JSON.parse(readFileSync(file, 'utf8')) as Token

/** Call this when `old` is rejected or about to expire. */
export function newToken(old: Token): Promise<Token> {
  // Keep the lock until the provider answers, whatever the client's default is. With a limit, a
  // second instance would reuse the refresh token during a slow request.
  return locks.run('login', { maxHold: Infinity }, async (lease) => {
    // Another instance may have refreshed the token while this one was waiting.
    const current = readToken()
    if (current.access !== old.access) return current
    lease.assertHeld()
    // Once the request is sent, always save its result. Don't cancel the request or check the lease
    // before saving, because the old refresh token may no longer work.
    const next = await refresh(current.refresh)
    writeFileSync(`${file}.new`, JSON.stringify(next), { mode: 0o600 })
    renameSync(`${file}.new`, file)
    return next
  })
}

// Your code: replace the placeholders below.

/** Exchanges the refresh token for new tokens at your OAuth provider. */
async function refresh(_refreshToken: string): Promise<Token> {
  throw new Error('refresh is not implemented')
}
