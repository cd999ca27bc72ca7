/** The part of servers.mjs that test/harness/ and the tests use. */

export function findServer(variable: 'REDIS_SERVER' | 'ETCD'): string
export function findServer(
  variable:
    | 'REDIS_SERVER'
    | 'ETCD'
    | 'POSTGRES'
    | 'MONGOD'
    | 'MYSQLD'
    | 'KUBE_APISERVER'
    | 'KUBECTL',
  env?: NodeJS.ProcessEnv,
): string | undefined

export function hasProgram(program: string): boolean

export function versionOf(program: string): string | undefined
