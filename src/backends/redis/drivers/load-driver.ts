/** Loads the driver. See `../../../backend-kit/load-driver.ts` for the rule about `import()`. */

import type { Redis } from 'ioredis'
import type * as redis from 'redis'
import { createLoadError, getDefaultExport, type OneOf } from '../../../backend-kit/load-driver.ts'

export type RedisDriverModule = OneOf<
  { readonly ioredis: typeof Redis },
  { readonly redis: typeof redis }
>

export async function loadRedisDriver(): Promise<RedisDriverModule> {
  const errors: unknown[] = []
  try {
    return { ioredis: getDefaultExport<unknown>(await import('ioredis')) as typeof Redis }
  } catch (error) {
    errors.push(error)
  }
  try {
    return { redis: await import('redis') }
  } catch (error) {
    errors.push(error)
  }
  throw createLoadError('redis', ['ioredis', 'redis'], errors)
}
