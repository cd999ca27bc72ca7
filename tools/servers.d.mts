/** The part of servers.mjs that test/helpers uses. */

export function findServer(variable: 'REDIS_SERVER' | 'ETCD'): string
export function findServer(
  variable: 'POSTGRES' | 'MONGOD' | 'MYSQLD',
  env?: NodeJS.ProcessEnv,
): string | undefined

export function versionOf(program: string): string | undefined
