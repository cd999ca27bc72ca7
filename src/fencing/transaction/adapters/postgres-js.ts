/** What the guard uses of postgres.js, under Drizzle or behind an adapter of the application. */
import type { StatementGate } from '../statement-gate.ts'
import type { OpenTransaction } from './adapter.ts'

export interface ReservedConnection {
  unsafe(sql: string, ...rest: unknown[]): PromiseLike<unknown> & { values(): unknown }
  release(): void
}

/** Also true for a transaction of Bun's client, which has the same shape. */
export function isPostgresJsTransaction(tx: unknown): boolean {
  const { unsafe, savepoint } = Object(tx)
  return typeof tx === 'function' && unsafe !== undefined && savepoint !== undefined
}

/** The driver sends concurrent queries in their order, without waiting for replies. */
export function pipeline(query: OpenTransaction['query']): OpenTransaction['queryAll'] {
  return async (statements) => {
    const results = await Promise.allSettled(statements.map((statement) => query(...statement)))
    // The errors of later statements are only a consequence of the first one.
    return results.map((result) => {
      if (result.status === 'rejected') throw result.reason
      return result.value
    })
  }
}

/** Returns a gated view with the two methods that Drizzle uses of the driver's transactions. */
export function createReservedView(connection: ReservedConnection, gate: StatementGate): object {
  let savepointCount = 0

  /** @param errors - Collects the errors of the view's statements. */
  const createView = (errors: unknown[]) => ({
    unsafe(sql: string, ...rest: unknown[]) {
      // The query is lazy. If the gate allows it, it starts in a microtask, and so after `values`.
      const query = connection.unsafe(sql, ...rest)
      const result = gate.pass(sql, async () => query) as Promise<unknown>
      result.catch((error: unknown) => errors.push(error))
      return Object.assign(result, {
        values() {
          query.values()
          return result
        },
      })
    },
    savepoint: async (use: (view: object) => Promise<unknown>) => gate.passCall(() => nest(use)),
  })

  /** Like the driver's `savepoint`, it also fails after an error that `use` has caught. */
  async function nest(use: (view: object) => Promise<unknown>): Promise<unknown> {
    const savepointSql = `SAVEPOINT holdfast_nested_${(savepointCount += 1)}`
    const errors: unknown[] = []
    const view = createView(errors)
    await view.unsafe(savepointSql)
    try {
      const result = await use(view)
      if (errors.length > 0) throw errors[0]
      return result
    } catch (error) {
      // If this is refused or fails, the guard undoes all writes of its function.
      await Promise.allSettled([view.unsafe(`ROLLBACK TO ${savepointSql}`)])
      throw error
    }
  }

  return createView([])
}
