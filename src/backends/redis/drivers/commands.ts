/** The commands that both adapters send in the same way. */

import { getErrorMessage } from '../../../errors/error-info.ts'
import { addProxyAdvice } from '../errors.ts'
import type { Connection, RunScript } from './connection.ts'

/** How long a cluster node may take to connect and report the slots, before the next is asked. */
export const SLOTS_TIMEOUT_MS = 1000
/** How many keys one SCAN visits, whether they match or not. That takes a few milliseconds. */
const SCAN_COUNT = '5000'

/** Sends one command through a driver. `script` is a SHA-1 for EVALSHA, and the source for EVAL. */
type SendEval = (
  command: 'EVALSHA' | 'EVAL',
  script: string,
  keys: readonly string[],
  args: readonly string[],
) => Promise<unknown>

/**
 * Runs scripts with EVALSHA, and falls back to EVAL if the node has not cached them, or if its
 * operator has disabled EVALSHA.
 */
export function createRunner(sendEval: SendEval): RunScript {
  return ({ sha, source }, keys, args, onSent) => {
    const reply = sendEval(sha === undefined ? 'EVAL' : 'EVALSHA', sha ?? source, keys, args)
    onSent?.()
    return reply.catch((error: unknown) => {
      if (!/^(?:NOSCRIPT|ERR unknown command .?EVALSHA)/i.test(getErrorMessage(error))) throw error
      const retry = sendEval('EVAL', source, keys, args)
      onSent?.()
      return retry
    })
  }
}

/** Runs scripts on one node of a cluster, always with EVAL. */
export function createNodeRunner(
  sendToNode: (address: string, command: string, ...args: string[]) => Promise<unknown>,
): NonNullable<Connection['runOnNode']> {
  return (address, { source }, args, key) =>
    sendToNode(address, 'EVAL', source, ...(key === undefined ? ['0'] : ['1', key]), ...args)
}

/**
 * Wraps a script runner so that it works during a slot migration.
 *
 * While a slot migrates, the cluster rejects a multi-key call if one of its keys does not exist.
 * The tombstones key rarely exists, and the order and requests keys exist only under contention, so
 * the call is retried with fewer keys. If the script needs an omitted key, it fails before it
 * writes.
 */
export const withSlotMigrationRetry =
  (run: RunScript): RunScript =>
  async (script, keys, args) => {
    try {
      return await run(script, keys, args)
    } catch (error) {
      // node-redis 5 passes on the last redirect if the nodes disagree about a slot for too long.
      if (/^(?:ASK|MOVED) /.test(getErrorMessage(error)))
        throw new Error(`the cluster is moving the keys of this lock (${getErrorMessage(error)})`, {
          cause: error,
        })
      // During a slot migration, ioredis may report "Too many Cluster redirections" instead of
      // TRYAGAIN, because it retries in a loop and reports only the last error.
      if (
        keys.length === 1 ||
        !/TRYAGAIN|Too many Cluster redirections/.test(getErrorMessage(error))
      )
        throw error
      return withSlotMigrationRetry(run)(script, keys.slice(0, keys.length > 3 ? 3 : 1), args)
    }
  }

/** Yields the keys of one node. */
export async function* scanNode(
  pattern: string,
  command: (...args: string[]) => Promise<unknown>,
): AsyncGenerator<readonly string[]> {
  let cursor = '0'
  do {
    const reply = await command('SCAN', cursor, 'MATCH', pattern, 'COUNT', SCAN_COUNT)
    const [next, keys] = reply as [string, string[]]
    yield keys
    cursor = next
  } while (cursor !== '0')
}

/**
 * Selects the database of a new connection. This is not left to the client library: if the server
 * refuses, ioredis continues in database 0, where other clients do not see the locks.
 */
export async function selectDatabase(
  database: number,
  send: (...args: [string, ...string[]]) => Promise<unknown>,
): Promise<void> {
  // Send a lone PING first. A server that refuses a client sends the reason and closes the
  // connection, and that reason is received only if the first command is a single, small one.
  await send('PING')
  if (database === 0) return
  try {
    await send('SELECT', String(database))
  } catch (cause) {
    throw addProxyAdvice(cause, 'SELECT')
  }
}
