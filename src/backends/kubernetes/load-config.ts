/** The only use of `@kubernetes/client-node`, which parses YAML, runs plugins and sets up TLS. */

import { existsSync } from 'node:fs'
import type { OutgoingHttpHeaders } from 'node:http'
import { createSecureContext, type SecureContextOptions } from 'node:tls'
import { type CredentialKind, readCredentialFile } from '../../backend-kit/read-credential-file.ts'
import { configError } from './errors.ts'
import { type Context, findContext, type User } from './find-context.ts'
import { type KubeConfigLike, loadKubernetesDriver } from './load-driver.ts'

/** Tokens and certificates are rotated, but parsing them for each request would slow it down. */
const FILE_CACHE_MS = 10_000

/**
 * Loads the configuration that kubectl would use. The package's own `loadFromDefault` lets the last
 * file select the context, and drops fields that change the identity.
 *
 * @param selected - The name of a context, which overrides `current-context`.
 * @throws BackendError `INVALID_CONFIG`
 */
export async function loadConfig(selected: string | undefined): Promise<KubeConfigLike> {
  const driver = await loadKubernetesDriver()
  const context = findContext(driver, selected)
  const { cluster, user } = omitUnusedFields(context)
  const { 'certificate-authority': ca, ...otherClusterFields } = cluster
  const { 'client-certificate': cert, 'client-key': key, tokenFile, ...otherUserFields } = user
  const config = new driver.KubeConfig()
  config.loadFromString(
    JSON.stringify({
      'current-context': 'only',
      contexts: [{ name: 'only', context: { cluster: 'only', user: 'only' } }],
      clusters: [{ name: 'only', cluster: otherClusterFields }],
      users: [{ name: 'only', user: otherUserFields }],
    }),
  )
  const readFiles = () => ({
    tls: { ca: read('ca', ca), cert: read('cert', cert), key: read('key', key) },
    token: read('token', tokenFile),
    staleAt: performance.now() + FILE_CACHE_MS,
  })
  let cached: ReturnType<typeof readFiles> | undefined
  return {
    getCurrentContext: () => context.name,
    getContextObject: () => context,
    getCurrentCluster: () => config.getCurrentCluster(),
    async applyToHTTPSOptions(options) {
      const files = cached && performance.now() < cached.staleAt ? cached : readFiles()
      const headers = getImpersonationHeaders(context.user)
      if (files.token) headers['Authorization'] = `Bearer ${files.token}`
      await config.applyToHTTPSOptions(Object.assign(options, files.tls, { headers }))
      if (files !== cached) checkKey(options, user)
      cached = files
    },
  }
}

/** Leaves out the credentials that kubectl would not send, but the package would. */
function omitUnusedFields({ cluster, user }: Context): Pick<Context, 'cluster' | 'user'> {
  // As for `kubectl proxy`. The package allows plain HTTP only with this flag.
  if (cluster.server.startsWith('http:'))
    return { cluster: { ...cluster, 'insecure-skip-tls-verify': true }, user: {} }
  const used = { ...user }
  const hasCertificate = user['client-certificate'] || user['client-certificate-data']
  if (user.token || user.tokenFile || user.username || hasCertificate) delete used.exec
  if (user.token && !existsSync(user.tokenFile ?? '')) delete used.tokenFile
  if (used.tokenFile) delete used.token
  // `getImpersonationHeaders` covers it.
  delete used.as
  return { cluster, user: used }
}

function getImpersonationHeaders(user: User): OutgoingHttpHeaders {
  const headers: OutgoingHttpHeaders = {}
  if (user.as) headers['Impersonate-User'] = user.as
  if (user['as-uid']) headers['Impersonate-Uid'] = user['as-uid']
  if (user['as-groups']) headers['Impersonate-Group'] = user['as-groups']
  for (const [name, values] of Object.entries(user['as-user-extra'] ?? {}))
    headers[`Impersonate-Extra-${encodeURIComponent(name)}`] = values
  return headers
}

/** Each connection would fail with OpenSSL's error, as if the server were unavailable. */
function checkKey({ cert, key }: SecureContextOptions, user: User): void {
  try {
    if (cert) createSecureContext({ cert, key })
  } catch {
    const { 'client-certificate': certFile, 'client-key': keyFile } = user
    const inline = "of the kubeconfig's user"
    const pair = `the client certificate ${certFile || inline} and the key ${keyFile || inline}`
    throw configError(`${pair} are no valid pair; replace both`)
  }
}

function read(kind: CredentialKind, path: string | undefined): string | undefined {
  return path ? readCredentialFile('kubernetes', kind, path) : undefined
}
