/** The target of `connect`: a `kubernetes:` URL, or a `KubeConfig`. */

import { configError } from './errors.ts'
import type { KubeConfigLike } from './load-driver.ts'

/** The name of a namespace is a DNS label (RFC 1123). */
const URL_PATTERN = /^kubernetes:(?:\/\/([a-z\d](?:[a-z\d-]{0,61}[a-z\d])?)?\/?)?$/

export interface KubernetesTarget {
  /** Defaults to the user's kubeconfig, or else the configuration of the pod. */
  readonly config?: KubeConfigLike
  /** Defaults to the namespace of the current context. */
  readonly namespace?: string | undefined
}

export function isKubeConfig(client: object): client is KubeConfigLike {
  return typeof (client as Partial<KubeConfigLike>).applyToHTTPSOptions === 'function'
}

/** Parses `kubernetes://` or `kubernetes://NAMESPACE`. An error omits the URL's possible secrets. */
export function parseKubernetesUrl(url: string): KubernetesTarget {
  const match = URL_PATTERN.exec(url)
  if (match) return { namespace: match[1] }
  const hint = 'The server and the credentials come from the pod, or from KUBECONFIG'
  throw configError(`the URL is invalid; write kubernetes:// or kubernetes://NAMESPACE. ${hint}`)
}
