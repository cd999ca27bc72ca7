/** Checks the certificate settings of the kubeconfig, and the permissions of its account. */

import type { Diagnostic } from '../../contract.ts'
import type { ApiClient } from './connection.ts'
import type { Credentials } from './credentials.ts'

/** What happens without each verb that locks can do without. */
const OPTIONAL_VERBS = {
  watch: 'waiters poll',
  list: 'locks cannot be listed, and unused Leases remain',
  delete: 'unused Leases remain',
}

const UNVERIFIED_MESSAGE =
  'the kubeconfig accepts any certificate, so an attacker in the network can pose as the server; replace insecure-skip-tls-verify with certificate-authority'

export async function diagnose(api: ApiClient, credentials: Credentials): Promise<Diagnostic[]> {
  const { server, namespace, options } = await credentials.get()
  const message = `locks are stored under the namespace "${namespace}" of ${server}; clients in another namespace are not excluded`
  const diagnostics: Diagnostic[] = [{ severity: 'ok', check: 'namespace', message }]
  if (options.rejectUnauthorized === false)
    diagnostics.push({ severity: 'warning', check: 'certificate', message: UNVERIFIED_MESSAGE })
  for (const [verb, effect] of Object.entries(OPTIONAL_VERBS)) {
    const message = `this account may not ${verb} Leases, so ${effect}; add the verb "${verb}" to its Role, without resourceNames`
    if (await isDenied(api, namespace, verb))
      diagnostics.push({ severity: 'warning', check: verb, message })
  }
  return diagnostics
}

/** Asks the server whether a verb is denied on Leases. If even that is denied, assumes not. */
async function isDenied(api: ApiClient, namespace: string, verb: string): Promise<boolean> {
  const path = '/apis/authorization.k8s.io/v1/selfsubjectaccessreviews'
  const resourceAttributes = { namespace, verb, group: 'coordination.k8s.io', resource: 'leases' }
  const request = { path, body: { spec: { resourceAttributes } }, expected: ['Forbidden'] }
  const { body } = await api.call<{ status: { allowed?: boolean } }>({ verb: 'create', ...request })
  return body.status.allowed === false
}
