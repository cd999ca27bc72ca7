/** Loads the driver. See `../../backend-kit/load-driver.ts` for the rule about `import()`. */

import type pg from 'pg'
import type postgres from 'postgres'
import { createLoadError, getDefaultExport, type OneOf } from '../../backend-kit/load-driver.ts'

export type PostgresDriverModule = OneOf<
  { readonly pg: typeof pg },
  { readonly postgres: typeof postgres }
>

export async function loadPostgresDriver(): Promise<PostgresDriverModule> {
  const errors: unknown[] = []
  try {
    return { pg: getDefaultExport(await import('pg')) }
  } catch (error) {
    errors.push(error)
  }
  try {
    return { postgres: getDefaultExport(await import('postgres')) }
  } catch (error) {
    errors.push(error)
  }
  throw createLoadError('postgres', ['pg', 'postgres'], errors)
}
