/** The backend for a `kubernetes:` URL, which the main entry point does not include. */

import { parseKubernetesUrl } from '../backends/kubernetes/kubeconfig.ts'
import { createKubernetesStore } from '../backends/kubernetes/store.ts'
import type { Backend } from '../contract.ts'
import { createBackend } from '../entry-points/store.ts'

/** @throws BackendError `INVALID_CONFIG` if the URL is invalid. */
export function createKubernetesBackend(url: string): Backend {
  return createBackend(createKubernetesStore(parseKubernetesUrl(url)))
}
