import type { BackendDefinition } from '../shared/backend-definition.ts'
import { poolRequiredError } from '../shared/backend-definition.ts'
import { CAS_CLAIM_TIMEOUT_MS } from '../shared/cas-claim-timeout.ts'
import { LazyBackend } from '../shared/lazy.ts'
import type { MysqlPool } from './url.ts'
import { parseMysqlUrl } from './url.ts'

const POLICY = { claimTimeoutMs: CAS_CLAIM_TIMEOUT_MS }

export const MYSQL: BackendDefinition = {
  kind: 'mysql',
  drivers: ['mysql2'],
  fromUrl(url, { requestTimeoutMs, log }) {
    const location = parseMysqlUrl(url)
    const load = async () =>
      (await import('./index.ts')).createMysqlBackend(location, requestTimeoutMs, log)
    return new LazyBackend('mysql', load, POLICY)
  },
  fromClient(client, { log }) {
    if (!('getConnection' in client)) {
      if ('beginTransaction' in client) throw poolRequiredError('connection of mysql2')
      return undefined
    }
    const load = async () =>
      (await import('./index.ts')).createMysqlBackendFromPool(client as MysqlPool, log)
    return new LazyBackend('mysql', load, POLICY)
  },
}
