/**
 * Transactions of Drizzle on a pool of `pg` or `mysql2`.
 *
 * With Drizzle's public `transaction`, a lazy query or a nested transaction still reaches the
 * connection after the function has ended, and writes unfenced. So the guard checks out the
 * connection itself, and gives a copy of Drizzle's undocumented `session` a gated view of it.
 */

import { ArgumentTypeError } from '../../../errors/errors.ts'
import type { ServerDialect } from '../dialects.ts'
import { getStatementText } from '../statement-gate.ts'
import type { Adapter } from './adapter.ts'
import { adaptPool, type Pool } from './pool.ts'

export interface Drizzle {
  readonly _: unknown
  readonly select: unknown
  readonly session: DrizzleSession
}

interface DrizzleSession {
  readonly client?: Pool
  transaction<T>(fn: (tx: unknown) => Promise<T>): Promise<T>
}

/** What Drizzle sends around the function. The guard has its own. */
const OWN_CONTROL_STATEMENT = /^(begin|commit|rollback)$/

/** @throws `TypeError` if this version of Drizzle lacks the session. */
export function getDrizzlePool({ session }: Partial<Drizzle>): Pool {
  if (!session?.client) throw createVersionError()
  return session.client
}

export function adaptDrizzle(dialect: ServerDialect, pool: Pool, { session }: Drizzle): Adapter {
  return adaptPool(dialect, pool, (connection, fn, gate) => {
    let usesConnection = false
    const intercept = (method: 'query' | 'execute') => ({
      value: (statement: object, params?: unknown[]) => {
        if (gate.isOpen || !OWN_CONTROL_STATEMENT.test(getStatementText(statement)))
          return connection[method](statement, params)
        usesConnection = true
        // An empty result, in the shapes of both drivers.
        return Promise.resolve(Object.assign([{}], { rows: [] }))
      },
    })
    const client: unknown = Object.create(connection, {
      query: intercept('query'),
      execute: intercept('execute'),
    })
    const copy = Object.create(session, { client: { value: client } }) as DrizzleSession
    return copy.transaction((tx) =>
      usesConnection ? fn(tx) : Promise.reject(createVersionError()),
    )
  })
}

export function createVersionError(): Error {
  return new ArgumentTypeError(
    'the guard cannot fence this Drizzle database, because its session has no replaceable ' +
      'client. Use Drizzle 0.29 to 0.45, or use sqlGuard.',
  )
}
