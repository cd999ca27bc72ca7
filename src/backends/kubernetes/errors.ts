/** Maps the failures of the configuration and of requests to `BackendError`. */

import { BackendError } from '../../errors/errors.ts'
import { classifyError } from '../../store/index.ts'

/** An `objectSelector` would let any object with that label bypass the webhook, also a Pod. */
const SLOW_WRITE_ADVICE =
  "a write must take less than 5 s. If reads work, check for a slow admission webhook, and unless it has a policy for Leases, exempt them with this expression in its matchConditions: `request.resource.group != 'coordination.k8s.io'`"
/** The HTTP method of each verb that writes. */
export const METHODS: Record<string, string> = { create: 'POST', update: 'PUT', delete: 'DELETE' }

/** The client has stopped waiting for a reply. */
class NoReplyError extends Error {
  constructor() {
    super('the server did not reply')
  }
}

export function configError(message: string, cause?: unknown): BackendError {
  return new BackendError('INVALID_CONFIG', `kubernetes: ${message}`, { cause })
}

/** Blames the server only if the request has got past its DNS lookup. */
export function explainSilence(unresolvedHost: string | undefined): Error {
  if (!unresolvedHost) return new NoReplyError()
  const advice = "check the name server, and whether Node's thread pool is busy"
  return new Error(`the DNS lookup of ${unresolvedHost} has not finished; ${advice}`)
}

export function toConnectionError(
  verb: string,
  server: string,
  cause: NodeJS.ErrnoException,
): Error {
  return toBackendError(verb, new Error(`${server}: ${cause.message || cause.code}`, { cause }))
}

/** Classifies the failure of a request with the RBAC verb `verb`. A 403 has several causes. */
export function toBackendError(verb: string, error: Error): BackendError {
  const addVerb = `add the verb "${verb}" to its Role, which needs get, create, update, list, watch and delete on leases, and remove any resourceNames from that rule. If the account has no Role, apply the Role and RoleBinding in docs/backends/kubernetes.md`
  if (METHODS[verb] && error.cause instanceof NoReplyError)
    return classifyError('kubernetes', error, [[/^/, 'UNAVAILABLE', SLOW_WRITE_ADVICE]])
  return classifyError('kubernetes', error, [
    [/replied (?:408|410|429|5)|is not ready, and replied/, 'UNAVAILABLE'],
    // The controller has yet to count the usage of a new quota.
    [/status unknown for quota/, 'UNAVAILABLE'],
    // An admission plugin has yet to fill its cache.
    [/not yet ready to handle request/, 'UNAVAILABLE'],
    [/replied 401/, 'PERMISSION_DENIED', 'renew the credentials of this account'],
    [/ 404 namespaces|being terminated/, 'INVALID_CONFIG', 'create the namespace, or use another'],
    [/exceeded quota/, 'STORE_FULL', 'raise the ResourceQuota for Leases'],
    // The authorizer's own words. An admission policy can deny with 403 too.
    [/(?<!"system:anonymous") cannot \w+ resource "leases"/, 'PERMISSION_DENIED', addVerb],
    [/replied 403/, 'PERMISSION_DENIED'],
    [/ 413 |Too long/, 'STORE_FULL', 'a Lease holds 256 kB; use fewer waiters or shorter values'],
    [/replied \d/, 'UNKNOWN'],
    [
      /self.signed certificate|unable to (?:get|verify) .*certificate/,
      'INVALID_CONFIG',
      'correct the certificate-authority of the kubeconfig',
    ],
  ])
}
