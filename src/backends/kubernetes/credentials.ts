/** The address and the credentials for a request. */

import type { RequestOptions } from 'node:https'
import { BackendError } from '../../errors/errors.ts'
import { configError } from './errors.ts'
import { loadConfig } from './load-config.ts'
import type { KubeConfigLike } from './load-driver.ts'
import type { KubernetesTarget } from './url.ts'

/** Where the locks are, and the TLS settings and credentials for one request. */
interface Access {
  readonly server: string
  readonly context: string
  readonly namespace: string
  /** If `false`, the request needs the agent in `options`, as for a proxy. */
  readonly isDirectTls: boolean
  readonly options: RequestOptions
}

/** Loads the configuration at the first use, and keeps to its cluster and namespace from then on. */
export class Credentials {
  readonly #target: KubernetesTarget
  #loaded: KubeConfigLike | undefined
  #first: Access | undefined
  /** Shared by concurrent requests, each of which would otherwise run the credential plugin. */
  #pending: Promise<Access> | undefined

  constructor(target: KubernetesTarget) {
    this.#target = target
  }

  get(): Promise<Access> {
    return (this.#pending ??= this.#resolve().finally(() => this.abandonPending()))
  }

  /** Makes later requests start anew, instead of waiting for a credential plugin that hangs. */
  abandonPending(): void {
    this.#pending = undefined
  }

  /** Loads the configuration again, because it caches a token that the server has rejected. */
  invalidate(): void {
    this.#loaded = undefined
  }

  async #resolve(): Promise<Access> {
    const config = this.#target.config ?? (this.#loaded ??= await loadConfig(this.#first?.context))
    const context = config.getCurrentContext()
    const cluster = config.getCurrentCluster()
    if (!cluster) throw configError('the kubeconfig has no current cluster; select a context')
    // Messages quote the address, so it must not have a login. The kubeconfig's user supplies that.
    const server = cluster.server.replaceAll(/(?<=\/\/)[^/]*@|\/$/g, '')
    // Locks in another cluster would not exclude the other clients.
    if (this.#first && this.#first.server !== server)
      throw configError(`the kubeconfig no longer selects ${this.#first.server}; select it again`)
    const options = {}
    await config.applyToHTTPSOptions(options).catch((error: unknown) => {
      // A file or a credential plugin that has worked before is likely to recover.
      throw new BackendError(this.#first ? 'UNAVAILABLE' : 'INVALID_CONFIG', explainFailure(error))
    })
    const namespace = this.#target.namespace ?? config.getContextObject(context)?.namespace?.trim()
    const isDirectTls = server.startsWith('https:') && !cluster.proxyUrl
    this.#first ??= { server, context, namespace: namespace || 'default', isDirectTls, options }
    return { ...this.#first, options }
  }
}

function explainFailure(error: unknown): string {
  if (error instanceof BackendError) return error.message
  // A SyntaxError quotes a plugin's output, and a `cause` would show the plugin's arguments.
  const reason = error instanceof SyntaxError ? 'its plugin must print JSON' : String(error)
  return `kubernetes: the kubeconfig is unusable: ${reason}`
}
