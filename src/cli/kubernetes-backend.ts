/** The backend for a `kubernetes:` URL, which the main entry point does not include. */

import { createKubernetesStore } from '../backends/kubernetes/index.ts'
import { parseKubernetesUrl } from '../backends/kubernetes/url.ts'
import type { Backend } from '../contract.ts'
import { createBackend } from '../entry-points/store.ts'

/** @throws BackendError `INVALID_CONFIG` if the URL is invalid. */
export function createKubernetesBackend(url: string): Backend {
  return createBackend(createKubernetesStore(parseKubernetesUrl(url)))
}
