import type { BackendDefinition } from '../../backend-kit/backend-definition.ts'
import { LazyBackend } from '../../backend-kit/lazy-backend.ts'
import { diagnoseCertificateCheck } from '../../backend-kit/url/parse-url.ts'
import { ETCD_CLAIM_TIMEOUT_MS, parseEtcdUrl } from './url.ts'

export const ETCD: BackendDefinition = {
  kind: 'etcd',
  drivers: [],
  fromUrl(url, { log }) {
    const options = parseEtcdUrl(url)
    const load = async () => (await import('./index.ts')).createEtcdBackend(options, log)
    const diagnostics = diagnoseCertificateCheck(
      options.readTlsOptions?.().rejectUnauthorized === false,
      'replace sslmode=require with ca=ca.crt',
    )
    return new LazyBackend('etcd', load, { claimTimeoutMs: ETCD_CLAIM_TIMEOUT_MS }, diagnostics)
  },
}
