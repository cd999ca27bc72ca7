/** Transactions of Prisma 7. A client extension passes each operation through the gate. */

import { MAX_TIMER_MS } from '../../../runtime/runtime.ts'
import type { SqlRows } from '../../sql.ts'
import { getStatementText } from '../statement-gate.ts'
import type { Adapter } from './adapter.ts'

export interface Prisma {
  $extends(extension: object): Prisma
  $transaction(fn: (tx: Prisma) => Promise<void>, options: object): Promise<void>
  $queryRawUnsafe(sql: string, ...params: unknown[]): PromiseLike<SqlRows>
}

interface Operation {
  readonly args: unknown
  readonly query: (args: unknown) => PromiseLike<unknown>
}

export function adaptPrisma(db: Prisma): Adapter {
  return {
    source: db,
    optionNames: ['maxWait', 'timeout'],
    isFullyGated: true,
    transact(use, gate, { maxWaitMs }) {
      const ownStatements = new Set<string>()
      const $allOperations = ({ args, query }: Operation): unknown => {
        // The arguments of a raw query are its SQL, alone or followed by the parameters.
        const statement: unknown = Array.isArray(args) ? args[0] : args
        // An extension of the application may have added a comment.
        const isOwn = [...ownStatements].some((sql) => getStatementText(statement).includes(sql))
        if (isOwn) return query(args)
        return gate.pass(statement, async () => query(args))
      }
      return db.$extends({ query: { $allOperations } }).$transaction(
        (tx) =>
          use({
            query(sql, params) {
              ownStatements.add(sql)
              return Promise.resolve(tx.$queryRawUnsafe(sql, ...params)).finally(() =>
                ownStatements.delete(sql),
              )
            },
            // Prisma refuses the guard's statements while a nested transaction is open.
            lend: (fn) =>
              fn(
                gate.interceptMethods(tx, (key, call) =>
                  key === '$transaction' ? gate.passCall(call) : call(),
                ),
              ),
          }),
        // Prisma's default of 5 s is shorter than the wait for a paused holder. Its timer would also
        // return a MySQL connection before the guard has restored the session. So the guard
        // enforces an explicit `timeout` itself.
        { timeout: MAX_TIMER_MS, ...(maxWaitMs !== undefined && { maxWait: maxWaitMs }) },
      )
    },
  }
}
