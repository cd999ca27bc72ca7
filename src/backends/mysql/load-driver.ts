/** Loads the driver. See `../../backend-kit/load-driver.ts` for the rule about `import()`. */

import type * as mysql2 from 'mysql2'
import { createLoadError } from '../../backend-kit/load-driver.ts'

export async function loadMysqlDriver(): Promise<typeof mysql2> {
  try {
    return await import('mysql2')
  } catch (error) {
    throw createLoadError('mysql', ['mysql2'], [error])
  }
}
