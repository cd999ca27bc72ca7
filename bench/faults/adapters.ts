/**
 * How `npm run compare` acquires, checks and fences holdfast's locks and the advisory locks of the
 * databases. The other libraries are in bench/peers/. Each adapter loads its own packages, so that
 * a worker starts quickly.
 */

import type { Lease } from '../../src/index.ts'
import {
  type Adapter,
  fenceOnServer,
  formatHosts,
  type Held,
  type Location,
  NAME,
  TTL_MS,
} from '../peers/shared/faults.ts'

export function holdfast(
  getUrl: (hosts: string, location: Location) => string,
  assertHeld: (lease: Lease) => void | Promise<void> = (lease) => lease.assertHeld(),
): Adapter {
  return async (location) => {
    const { connect } = await import('../../src/index.ts')
    const locks = connect(getUrl(formatHosts(location), location), { ttl: TTL_MS, wait: '1h' })
    return async () => {
      const lease = await locks.acquire(NAME)
      return {
        async check() {
          await assertHeld(lease)
          return true
        },
        fence: () => ({ kind: 'token', token: Number(lease.fencingToken), rule: 'at least' }),
        release: () => lease.release(),
      }
    }
  }
}

/** An advisory lock lasts as long as its connection, so any reply on that connection proves it. */
function holdOnConnection(query: (sql: string) => Promise<unknown>, end: () => unknown): Held {
  const succeeds = (sql: string): Promise<boolean> => query(sql).then(() => true)
  return {
    check: () => succeeds('SELECT 1'),
    fence: () => fenceOnServer(succeeds(`INSERT INTO writes VALUES (${process.pid})`)),
    release: end,
  }
}

export const advisoryLock: Adapter = async (location) => {
  const { Client } = await import('pg')
  return async () => {
    // The next query reports a broken connection.
    const client = new Client(`postgres://test@${formatHosts(location)}/postgres`)
    await client.on('error', () => {}).connect()
    await client.query('SELECT pg_advisory_lock(hashtext($1))', [NAME])
    return holdOnConnection(
      (sql) => client.query(sql),
      () => client.end(),
    )
  }
}

export const getLock: Adapter = async (location) => {
  const { createConnection } = await import('mysql2/promise')
  return async () => {
    const connection = await createConnection(`mysql://test@${formatHosts(location)}/shop`)
    // The next query reports a broken connection.
    connection.on('error', () => {})
    await connection.query('SELECT GET_LOCK(?, 3600)', [NAME])
    return holdOnConnection(
      (sql) => connection.query(sql),
      () => connection.end(),
    )
  }
}
