/** Creates the MySQL and MariaDB backend, from a pool or from connection options. */

import type { PoolOptions } from 'mysql2/promise'
import { type Backend, REQUEST_TIMEOUT_MS } from '../../contract.ts'
import { Log } from '../../log/log.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { CasBackend } from '../../store/backend.ts'
import { getPoolOptions } from './driver-internals.ts'
import { MysqlStore } from './store.ts'
import { DEFAULT_TABLE, type MysqlLocation, type MysqlPool } from './url.ts'

export { formatCreateTable } from './table.ts'

/**
 * Creates a backend with the options of the application's pool. It opens its own connections, so
 * that a busy pool cannot delay renewals.
 */
export function createMysqlBackendFromPool(
  pool: MysqlPool,
  log: Log = new Log(realRuntime),
): Backend {
  const poolOptions = getPoolOptions(pool)
  const { host, port, socketPath, localAddress, database, ssl, stream, authPlugins } = poolOptions
  const { enableCleartextPlugin, insecureAuth, disableEval } = poolOptions
  const { allowPublicKeyRetrieval, serverPublicKey } = poolOptions
  const transport = { host, port, socketPath, localAddress, database, ssl, stream, authPlugins }
  const options = Object.entries({
    ...transport,
    enableCleartextPlugin,
    insecureAuth,
    disableEval,
    allowPublicKeyRetrieval,
    serverPublicKey,
  }).filter(([, value]) => value)
  const getters = createCredentialGetters(poolOptions)
  const connectionOptions = Object.defineProperties(Object.fromEntries(options), getters)
  const store = new MysqlStore(connectionOptions, DEFAULT_TABLE, REQUEST_TIMEOUT_MS, log)
  return new CasBackend(store, { timeoutMs: Infinity })
}

/**
 * Returns getters for the current user and password. An Amazon RDS IAM token expires after 15
 * minutes, so applications update their pool's options, and new connections need the new value.
 */
function createCredentialGetters(options: PoolOptions): PropertyDescriptorMap {
  const createGetter = (name: 'user' | 'password'): PropertyDescriptor => ({
    enumerable: true,
    get: () => options[name],
  })
  return { user: createGetter('user'), password: createGetter('password') }
}

/**
 * Creates a backend from connection options.
 *
 * @param timeoutMs - How long a statement is retried while another transaction locks its row.
 */
export function createMysqlBackend(
  { tableName = DEFAULT_TABLE, ...options }: PoolOptions & Pick<MysqlLocation, 'tableName'>,
  timeoutMs: number = REQUEST_TIMEOUT_MS,
  log: Log = new Log(realRuntime),
): Backend {
  return new CasBackend(new MysqlStore(options, tableName, timeoutMs, log), { timeoutMs: Infinity })
}
