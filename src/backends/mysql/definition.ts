import { type BackendDefinition, poolRequiredError } from '../../backend-kit/backend-definition.ts'
import { CAS_CLAIM_TIMEOUT_MS } from '../../backend-kit/cas-claim-timeout.ts'
import { LazyBackend } from '../../backend-kit/lazy-backend.ts'
import { diagnoseCertificateCheck } from '../../backend-kit/url/parse-url.ts'
import { type MysqlPool, parseMysqlUrl } from './url.ts'

const POLICY = { claimTimeoutMs: CAS_CLAIM_TIMEOUT_MS }

export const MYSQL: BackendDefinition = {
  kind: 'mysql',
  drivers: ['mysql2'],
  fromUrl(url, { requestTimeoutMs, log }) {
    const location = parseMysqlUrl(url)
    const load = async () =>
      (await import('./index.ts')).createMysqlBackend(location, requestTimeoutMs, log)
    const diagnostics = diagnoseCertificateCheck(
      (location.ssl as { rejectUnauthorized?: unknown } | undefined)?.rejectUnauthorized === false,
      'set ssl=true, and ssl-ca=ca.pem for a custom CA',
    )
    return new LazyBackend('mysql', load, POLICY, diagnostics)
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
