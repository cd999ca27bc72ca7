/** The backend for a `kubernetes:` URL, which the main entry point does not include. */
import type { Backend } from '../contract.ts'
import { createBackend } from '../entries/store.ts'
import { createKubernetesStore } from '../stores/kubernetes/store.ts'
import { parseKubernetesUrl } from '../stores/kubernetes/kubeconfig.ts'

/** @throws BackendError `INVALID_CONFIG` if the URL is invalid. */
export function createKubernetesBackend(url: string): Backend {
  return createBackend(createKubernetesStore(parseKubernetesUrl(url)))
}
