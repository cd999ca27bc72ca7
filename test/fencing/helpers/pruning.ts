/** Tests the documented statements that prune the table of fencing tokens. */

import { expect, test } from 'vitest'
import {
  type SqlDialect,
  sqlGuard,
  type SqlQuery,
  type SqlRows,
} from '../../../src/fencing/index.ts'
import { readSnippet } from '../../../tools/docs/pages.ts'

export function readPruneStatement(dialect: SqlDialect): string {
  return readSnippet(`prune-tokens-${dialect}`)
}

/** @param query - Runs one statement, and commits it. */
export function testPruning(dialect: SqlDialect, query: SqlQuery<Promise<SqlRows>>): void {
  test('pruning deletes only the names that were not checked within the retention', async () => {
    const guard = sqlGuard(dialect)
    const statement = readPruneStatement(dialect)
    const [, table] = /FROM (\S+)/.exec(statement)!
    for (const name of ['unused', 'reused', 'read'])
      await guard.check({ prefix: '', name, fencingToken: 2n }, query)
    await query(`UPDATE ${table} SET checked_at = '2001-01-01 00:00:00'`, [])
    // Neither check raises a stored token.
    await guard.check({ prefix: '', name: 'reused', fencingToken: 2n }, query)
    await guard.check({ prefix: '', name: 'read', fencingToken: 2n, mode: 'shared' }, query)
    await guard.check({ prefix: '', name: 'new', fencingToken: 2n }, query)
    await query(statement, [])
    expect(await query(`SELECT s FROM ${table}`, [])).toHaveLength(3)
    for (const name of ['reused', 'read', 'new'])
      await expect(
        guard.check({ prefix: '', name, fencingToken: 1n }, query),
      ).rejects.toMatchObject({
        code: 'STALE_FENCING_TOKEN',
      })
    await guard.check({ prefix: '', name: 'unused', fencingToken: 3n }, query)
  })
}
