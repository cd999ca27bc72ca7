/** Loads the driver. See `../../backend-kit/load-driver.ts` for the rule about `import()`. */

import type * as mongodb from 'mongodb'
import { createLoadError } from '../../backend-kit/load-driver.ts'

export async function loadMongoDriver(): Promise<typeof mongodb> {
  try {
    return await import('mongodb')
  } catch (error) {
    throw createLoadError('mongodb', ['mongodb'], [error])
  }
}
