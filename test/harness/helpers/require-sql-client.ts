import { createRequire } from 'node:module'
import { resolve } from 'node:path'

/** Loads an SQL client in the version of the matrix's row, or else in the pinned one. */
export const requireSqlClient: NodeJS.Require = createRequire(
  resolve(process.env['HOLDFAST_SQL_CLIENTS'] ?? '.', 'package.json'),
)
