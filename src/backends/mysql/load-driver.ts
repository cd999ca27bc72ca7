/** Loads the driver. See `../shared/load-driver.ts` for the rule about `import()`. */
import type * as mysql2 from 'mysql2'
import { createLoadError } from '../shared/load-driver.ts'

export async function loadMysqlDriver(): Promise<typeof mysql2> {
  try {
    return await import('mysql2')
  } catch (error) {
    throw createLoadError('mysql', ['mysql2'], [error])
  }
}
