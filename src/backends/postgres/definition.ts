import { checkApplicationNamespace } from '../../backend-kit/application-namespace.ts'
import { type BackendDefinition, poolRequiredError } from '../../backend-kit/backend-definition.ts'
import { LazyBackend } from '../../backend-kit/lazy-backend.ts'
import { diagnoseCertificateCheck } from '../../backend-kit/url/parse-url.ts'
import { findApplicationSchema } from './application-schema.ts'
import type { PostgresLike } from './index.ts'
import { NO_VERIFY } from './tls-settings.ts'
import { parsePostgresUrl } from './url.ts'

export const POSTGRES: BackendDefinition = {
  kind: 'postgres',
  drivers: ['pg', 'postgres.js', 'PGlite'],
  fromUrl(url, { requestTimeoutMs, prefix, log }) {
    const location = parsePostgresUrl(url)
    checkApplicationNamespace('postgres', findApplicationSchema(url), prefix)
    const load = async () =>
      (await import('./index.ts')).createPostgresBackendForLocation(location, requestTimeoutMs, log)
    const diagnostics = diagnoseCertificateCheck(
      location.tlsAttempts.every((tls) => tls === NO_VERIFY),
      'set sslmode=verify-full, and sslrootcert=ca.pem for a custom CA',
    )
    return new LazyBackend('postgres', load, undefined, diagnostics)
  },
  fromClient(client, { prefix, log }) {
    const isSupported =
      'unsafe' in client || ('exec' in client && 'listen' in client) || 'totalCount' in client
    if (!isSupported) {
      // `query` and `connect` would not identify a pg client, because many ORMs have them, too.
      if ('escapeLiteral' in client) throw poolRequiredError('client of pg')
      return undefined
    }
    checkApplicationNamespace('postgres', findApplicationSchema(client as PostgresLike), prefix)
    return new LazyBackend('postgres', async () =>
      (await import('./index.ts')).createPostgresBackend(client as PostgresLike, log),
    )
  },
}
