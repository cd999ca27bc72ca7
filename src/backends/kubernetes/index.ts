/** The Kubernetes backend: a store that keeps each lock in a Lease. */

export type { KubeConfigLike } from './load-driver.ts'
export { createKubernetesStore } from './store.ts'
