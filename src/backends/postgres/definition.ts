import type { BackendDefinition } from '../shared/backend-definition.ts'
import { poolRequiredError } from '../shared/backend-definition.ts'
import { LazyBackend } from '../shared/lazy.ts'
import type { PostgresLike } from './index.ts'
import { parsePostgresUrl } from './url.ts'

export const POSTGRES: BackendDefinition = {
  kind: 'postgres',
  drivers: ['pg', 'postgres.js', 'PGlite'],
  fromUrl(url, { requestTimeoutMs, log }) {
    const location = parsePostgresUrl(url)
    return new LazyBackend('postgres', async () =>
      (await import('./index.ts')).createPostgresBackendForLocation(
        location,
        requestTimeoutMs,
        log,
      ),
    )
  },
  fromClient(client, { log }) {
    const isSupported =
      'unsafe' in client || ('exec' in client && 'listen' in client) || 'totalCount' in client
    if (!isSupported) {
      // `query` and `connect` would not identify a pg client, because many ORMs have them, too.
      if ('escapeLiteral' in client) throw poolRequiredError('client of pg')
      return undefined
    }
    return new LazyBackend('postgres', async () =>
      (await import('./index.ts')).createPostgresBackend(client as PostgresLike, log),
    )
  },
}
