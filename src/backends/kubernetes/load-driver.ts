/** Loads the driver. See `../../backend-kit/load-driver.ts` for the rule about `import()`. */

import { configError } from './errors.ts'
import type { KubeconfigParser } from './find-context.ts'

/** A `KubeConfig` of `@kubernetes/client-node`. Its current context must not change afterwards. */
export interface KubeConfigLike {
  /** Returns the name of the current context. */
  getCurrentContext(): string
  /** Returns a context, whose namespace holds the locks. Without one, `default` does. */
  getContextObject(name: string): { readonly namespace?: string | undefined } | null
  /** Returns the address of the API server, and of a proxy to reach it through. */
  getCurrentCluster(): { readonly server: string; readonly proxyUrl?: string | undefined } | null
  /** Adds the TLS settings and the credentials to the options of a request. */
  applyToHTTPSOptions(options: object): Promise<void>
}

interface Driver extends KubeconfigParser {
  readonly KubeConfig: new () => KubeConfigLike & { loadFromString(text: string): void }
}

export async function loadKubernetesDriver(): Promise<Driver> {
  const name = '@kubernetes/client-node'
  try {
    return (await import('@kubernetes/client-node')) as unknown as Driver
  } catch (cause) {
    const reason = String(cause).split('\n')[0]
    throw configError(
      `${name} is missing or failed to load (${reason}). Run npm install ${name}`,
      cause,
    )
  }
}
