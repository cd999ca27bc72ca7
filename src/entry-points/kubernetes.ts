/**
 * The API of `holdfast/store` with locks in the Lease objects of Kubernetes, and `memory:` for
 * tests. Needs the package `@kubernetes/client-node`.
 *
 * @module holdfast/kubernetes
 */

import { createKubernetesStore, type KubeConfigLike } from '../backends/kubernetes/index.ts'
import { isKubeConfig, parseKubernetesUrl } from '../backends/kubernetes/url.ts'
import { type Connect, createConnect } from './store.ts'

export * from './store.ts'
export type { KubeConfigLike } from '../backends/kubernetes/index.ts'

/**
 * Creates a lock client that keeps each lock in a Lease. It shares its locks with the clients of the
 * same cluster and namespace. Nothing is opened until the first use.
 *
 * The target is `'kubernetes://'` for the namespace of the pod or of the current context,
 * `'kubernetes://NAMESPACE'`, or a loaded `KubeConfig`. It defaults to `HOLDFAST_URL`. A URL finds
 * the cluster and the credentials as kubectl does: in `KUBECONFIG`, in `~/.kube/config`, or else in
 * the pod's service account. The variable `HTTPS_PROXY` is ignored.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast/kubernetes'
 *
 * const locks = connect('kubernetes://', { wait: '10s' })
 * ```
 */
export const connect: Connect<KubeConfigLike> = createConnect({
  scheme: 'kubernetes',
  importName: 'holdfast/kubernetes',
  drivers: ['@kubernetes/client-node (a KubeConfig)'],
  fromUrl: (url) => createKubernetesStore(parseKubernetesUrl(url)),
  fromClient: (config) => (isKubeConfig(config) ? createKubernetesStore({ config }) : undefined),
})
