/**
 * The public types of an application's client. They are not in the adapters, whose declarations
 * import a driver that the application may not have installed.
 */

/** The methods that holdfast needs from a `Redis` or `Cluster` client of ioredis. */
export interface IoRedisLike {
  evalsha(sha: string, keys: number, ...args: string[]): Promise<unknown>
  eval(script: string, keys: number, ...args: string[]): Promise<unknown>
  call(command: string, ...args: string[]): Promise<unknown>
  duplicate(): unknown
  defineCommand: unknown
  readonly isCluster?: boolean
}

/**
 * The methods that holdfast needs from a client of node-redis, created by `createClient` or
 * `createCluster`. Only `redisGuard` also accepts one from `createSentinel`.
 */
export interface NodeRedisLike {
  evalSha(sha: string, options: { keys: string[]; arguments: string[] }): Promise<unknown>
  eval(script: string, options: { keys: string[]; arguments: string[] }): Promise<unknown>
  duplicate(): unknown
  readonly isOpen: boolean
}

/** An ioredis or node-redis client. */
export type RedisLike = IoRedisLike | NodeRedisLike
