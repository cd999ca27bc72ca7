/** The table that stores the locks. */

import { getErrorCode } from '../../errors/error-info.ts'
import { BackendError } from '../../errors/errors.ts'
import type { ConnectionPool } from './connection.ts'
import { DEFAULT_TABLE } from './url.ts'

/** Runs a statement, and returns its rows. */
export type Query = (
  sql: string,
  values?: unknown[],
) => Promise<readonly Readonly<Record<string, unknown>>[]>

export const NO_TABLE_ERROR_CODE = 'ER_NO_SUCH_TABLE'

const FIND_OTHER_TABLES_SQL = `SELECT 1 FROM information_schema.tables
  WHERE table_schema = DATABASE() AND table_name <> ? LIMIT 1`

/** The beginning of each column's name and type, by which a table is recognized as holdfast's. */
const COLUMNS = ['name varbinary', 'version varchar', 'value ', 'summary ', 'expires_at datetime']

/** Returns the SQL for a table's name. `AbandonedThreads` finds statements by the word holdfast. */
export function formatTable(tableName: string): string {
  return tableName === DEFAULT_TABLE ? tableName : `/* holdfast */ \`${tableName}\``
}

/**
 * Returns the CREATE TABLE statement. It sets the row format, because the default on old servers
 * limits index keys to 767 bytes. The longest queue name is `release-request:election:` followed by
 * a prefix and a lock name of 512 bytes each.
 */
export function formatCreateTable(tableName: string = DEFAULT_TABLE): string {
  return `CREATE TABLE IF NOT EXISTS ${formatTable(tableName)} (
  name VARBINARY(1049) PRIMARY KEY,
  version VARCHAR(22) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  value LONGTEXT CHARACTER SET utf8mb4 NOT NULL,
  summary MEDIUMTEXT CHARACTER SET ascii NOT NULL,
  expires_at DATETIME NOT NULL,
  KEY (expires_at)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC`
}

/**
 * Checks that `lockTable` does not name a table of the application, whose rows the cleanup of
 * expired locks could delete.
 *
 * @throws BackendError `INVALID_CONFIG` if it does, and otherwise the driver's error.
 */
export async function assertOwnTable(pool: ConnectionPool, tableName: string): Promise<void> {
  if (tableName === DEFAULT_TABLE) return
  let rows: readonly Readonly<Record<'Field' | 'Type', unknown>>[]
  try {
    rows = await pool.query({ sql: `SHOW COLUMNS FROM ${formatTable(tableName)}`, values: [] })
  } catch (thrown) {
    // The first statement creates the table.
    if (getErrorCode(thrown) === NO_TABLE_ERROR_CODE) return
    throw thrown
  }
  const columns = rows.map(({ Field, Type }) => `${String(Field)} ${String(Type)}`)
  if (COLUMNS.every((expected) => columns.some((column) => column.startsWith(expected)))) return
  throw new BackendError(
    'INVALID_CONFIG',
    `mysql: the table \`${tableName}\` was not created for holdfast; set lockTable to an unused name`,
  )
}

/**
 * Whether the database has other tables. Migration tools such as `drizzle-kit push` drop unknown
 * tables, so a migration could delete the very lock that protects it.
 */
export async function hasOtherTables(query: Query, tableName: string): Promise<boolean> {
  return (await query(FIND_OTHER_TABLES_SQL, [tableName])).length > 0
}

export function formatSharedDatabaseWarning(tableName: string): string {
  return (
    `the table \`${tableName}\` shares a database with your application. Some migration tools drop ` +
    'unknown tables, and a lock can then be granted twice. Give the locks a database of their ' +
    'own, or exclude the table in your Prisma or Drizzle configuration'
  )
}
