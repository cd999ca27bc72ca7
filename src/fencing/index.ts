/**
 * Guards protect a resource by fencing tokens. A guard refuses a holder whose token is stale, for reads as well as for writes.
 */
export { etcdCondition } from './etcd.ts'
export { postgresCondition } from './postgres.ts'
export { redisGuard } from './redis.ts'
export type { RedisGuard } from './redis.ts'
export { sqlGuard } from './sql.ts'
export type { SqlGuard } from './sql.ts'
export type { Holder } from './token-rule.ts'
