/**
 * Distributed locks with leases, FIFO ordering and fencing tokens. Start with {@link connect},
 * which returns a {@link Locks} client. These conventions apply to the whole API:
 *
 * - Durations are milliseconds, or strings with a unit such as `'30s'`. See {@link Duration}.
 * - A mutex and a read-write lock with the same name exclude each other. A semaphore and an
 *   election with that name are separate locks.
 * - Fencing tokens are of type `bigint`. Leases, errors and events serialize them as strings.
 *   Elsewhere, pass `String(fencingToken)` to `JSON.stringify`.
 * - Every error has a stable `code`. See {@link HoldfastErrorCode}.
 *
 * @module holdfast
 */
export { connect } from './connect.ts'
export * from './errors.ts'
export { Locks } from './locks.ts'
export { subscribe } from './subscribe.ts'
export type { MongoLike } from './backends/mongodb/index.ts'
export type { MysqlPool } from './backends/mysql/url.ts'
export type { PostgresLike } from './backends/postgres/index.ts'
export type { RedisLike } from './backends/redis/index.ts'
export type { DrizzleLike, Target } from './connect.ts'
export type { Backend } from './contract.ts'
export type * from './public-types.ts'
