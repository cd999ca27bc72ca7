/**
 * Fencing for the resources that a lock protects. A guard, such as `postgresGuard`, rejects the
 * reads and writes of a holder whose fencing token is stale. A condition, such as `etcdConditions`,
 * makes a transaction on the lock's own server succeed only until that server frees the lock.
 *
 * @module holdfast/fencing
 */
export type { IoRedisLike, NodeRedisLike, RedisLike } from '../backends/redis/drivers/clients.ts'
export type { Mode } from '../core/request/lock-types.ts'
export { etcdConditions } from './etcd.ts'
export type { EtcdCondition } from './etcd.ts'
export type { PostgresFencingOptions } from './idle-timeout.ts'
export { redisGuard } from './redis.ts'
export type { GuardedScript, GuardedScriptInput } from './redis.ts'
export type { RedisGuard, RedisGuardOptions, RedisValue } from './redis.ts'
export { sqlGuard } from './sql.ts'
export type { SqlDialect, SqlGuard, SqlGuardOptions, SqlQuery, SqlRows } from './sql.ts'
export type { SqlAdapter } from './transaction/adapters/custom.ts'
export { mysqlGuard, postgresGuard } from './transaction/guard.ts'
export type { GuardedDatabase, TransactionGuard } from './transaction/guard.ts'
export type { TransactionGuardOptions } from './transaction/guard.ts'
export type { IsolationLevel, TransactionOptions } from './transaction/options.ts'
export type { Holder } from './token-rule.ts'
