/** The faults of a Kubernetes API server. Workers use a service account with the documented Role. */

import { sleep } from '../../harness/clocks/host-clock.ts'
import { ProxyGroup } from '../../harness/proxies/tcp-proxy.ts'
import { type KubernetesAccount, KubernetesServer } from '../../harness/servers/kubernetes.ts'
import { toKubernetesUrl } from '../fault-injection/connect-to-url.ts'
import { type Fault, type FaultContext, whileHolding } from '../fault-injection/nemesis.ts'
import type { Deployment, Environment } from '../fault-injection/run-test.ts'
import type { Endpoint } from '../fault-injection/worker-pool.ts'
import { WORKLOADS } from '../fault-injection/workloads.ts'
import { SERVER_FROZEN } from './server-frozen.ts'
import { SLOW_CLOCKS } from './slow-clocks.ts'

const MINUTE_MS = 60_000

class KubernetesDeployment implements Deployment {
  readonly server: KubernetesServer
  readonly url: string
  readonly #account: KubernetesAccount

  constructor(server: KubernetesServer, account: KubernetesAccount) {
    this.server = server
    this.#account = account
    this.url = this.#createUrl(server.port)
  }

  async createEndpoint(): Promise<Endpoint> {
    const proxy = await ProxyGroup.start([this.server.port])
    return { url: this.#createUrl(proxy.ports[0]!), proxy }
  }

  async recover(): Promise<void> {
    this.server.thaw()
  }

  end(): Promise<void> {
    return this.server.end()
  }

  #createUrl(port: number): string {
    return toKubernetesUrl(this.server.writeKubeconfig(this.#account, { port }))
  }
}

/**
 * Adds a worker whose wall clock is wrong from its start. If leases expired by a client's clock, a
 * worker that is ahead would take over the locks of the others, and one that is behind would lose
 * its own.
 */
async function addSkewedWorker(context: FaultContext, wallOffsetMs: number): Promise<void> {
  const { pool, random } = context
  const [other] = pool.pickWorkers(random, 1)
  const skewed = await pool.addWorker({ wallOffsetMs })
  pool.recordFault(`has a wall clock that is off by ${wallOffsetMs} ms`, skewed.name)
  for (const holder of [other, skewed]) await whileHolding(context, () => sleep(pool.ttlMs), holder)
  await pool.removeWorker(skewed)
}

const faults: readonly Fault<KubernetesDeployment>[] = [
  ...SLOW_CLOCKS,
  {
    name: 'client-clock-ahead',
    description: 'the wall clock of a client is a minute ahead',
    requires: 'clock',
    inject: (context) => addSkewedWorker(context, MINUTE_MS),
  },
  {
    name: 'client-clock-behind',
    description: 'the wall clock of a client is a minute behind',
    requires: 'clock',
    inject: (context) => addSkewedWorker(context, -MINUTE_MS),
  },
  SERVER_FROZEN,
  {
    name: 'restarted',
    description: 'the API server is killed while a lock is held, and restarts',
    inject: async (context) => {
      await whileHolding(context, async () => {
        context.pool.recordFault('restart')
        await context.deployment.server.restart()
      })
    },
  },
]

export const kubernetes: Environment<KubernetesDeployment> = {
  name: 'kubernetes',
  // A lease must last several writes, each of which takes two requests.
  ttlMs: 2000,
  // The store allows for a skew of 2 s, and its clock advances in steps of 1 s.
  lateExpiryMs: 3000,
  workloads: WORKLOADS,
  prerequisites: new Set(['proxy']),
  faults,
  async open() {
    const server = await KubernetesServer.start()
    try {
      return new KubernetesDeployment(server, await server.createAccount())
    } catch (error) {
      await server.end()
      throw error
    }
  },
}
