/** Creates the lock clients of a test. One URL describes each connection, also to Kubernetes. */

import type { ConnectOptions } from '../../../src/connect/config.ts'
import { connect } from '../../../src/connect/connect.ts'
import type { Locks } from '../../../src/locks.ts'

/** Only `connectToUrl` takes this form. `KUBECONFIG` cannot differ between clients of a process. */
const KUBERNETES_PREFIX = 'kubeconfig:'

/** Returns the URL for the cluster and the namespace of a kubeconfig's current context. */
export function toKubernetesUrl(kubeconfigPath: string): string {
  return `${KUBERNETES_PREFIX}${kubeconfigPath}`
}

export async function connectToUrl(url: string, options: ConnectOptions = {}): Promise<Locks> {
  if (!url.startsWith(KUBERNETES_PREFIX)) return connect(url, options)
  // These imports would slow down the start of the workers of every other backend.
  const { KubeConfig } = await import('@kubernetes/client-node')
  const kubernetes = await import('../../../src/entry-points/kubernetes.ts')
  const config = new KubeConfig()
  config.loadFromFile(url.slice(KUBERNETES_PREFIX.length))
  return kubernetes.connect(config, options)
}
