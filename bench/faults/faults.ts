/** The faults of `npm run compare`. Each hits right after A's grant, its worst moment. */

import type { WorkerProcess } from '../../test/harness/processes/worker-process.ts'
import type { ProxyGroup } from '../../test/harness/proxies/tcp-proxy.ts'
import { TTL_MS } from '../peers/shared/faults.ts'
import { type ServerName, type Servers, SERVERS, type Topology } from './servers.ts'

const HOUR_MS = 3_600_000
/** The duration of a pause or a partition. Every lease expires within it. */
const OUTAGE_MS = 1.5 * TTL_MS

interface FaultContext {
  readonly servers: Servers
  /** The directory for file-based locks. */
  readonly directory: string
  readonly a: WorkerProcess
  /** The connections of A and of B. */
  readonly proxies: readonly ProxyGroup[]
  /** Resolves when A holds the lock and has written. */
  readonly startA: () => Promise<void>
  /** Lets B request the lock. */
  readonly startB: () => void
  readonly wait: (ms: number) => Promise<void>
}

interface Fault {
  readonly topology: Topology
  /** The servers on which the fault is impossible, although they have the topology. */
  readonly except?: readonly ServerName[]
  /** Starts A, injects the fault and starts B. Resolves when the fault is over. */
  readonly run: (context: FaultContext) => Promise<void>
}

async function failOver({ servers, proxies, startA, startB, wait }: FaultContext): Promise<void> {
  // The worst case for a failover: the grant is never replicated.
  await servers.stopReplication?.()
  // A lock that waits for the replica is not granted before the failover.
  await (servers.stopReplication ? Promise.race([startA(), wait(2000)]) : startA())
  const ports = await servers.failOver!()
  for (const proxy of proxies) proxy.redirect(ports)
  startB()
}

export const FAULTS: Readonly<Record<string, Fault>> = {
  pause: {
    topology: 'basic',
    async run({ a, startA, startB, wait }) {
      await startA()
      // A may stop itself before its reply is sent.
      void a.call('pause')
      startB()
      await wait(OUTAGE_MS)
      a.resume()
    },
  },
  partition: {
    topology: 'basic',
    except: ['files'],
    async run({ proxies: [ofA], startA, startB, wait }) {
      await startA()
      ofA!.blackhole()
      startB()
      await wait(OUTAGE_MS)
      ofA!.heal()
    },
  },
  restart: {
    topology: 'basic',
    except: ['files'],
    async run({ servers, startA, startB }) {
      await startA()
      await servers.restart!()
      startB()
    },
  },
  'data loss': {
    topology: 'basic',
    except: ['files'],
    async run({ servers, proxies, startA, startB }) {
      const replace = await servers.prepareReplacement!()
      await startA()
      const ports = await replace()
      for (const proxy of proxies) proxy.redirectNew(ports)
      startB()
    },
  },
  deletion: {
    topology: 'basic',
    async run({ servers, directory, startA, startB }) {
      await startA()
      await servers.deleteAll!(directory)
      startB()
    },
  },
  failover: { topology: 'replicated', run: failOver },
  'failover, synchronous standby': { topology: 'synchronous', run: failOver },
  'clock jump': {
    topology: 'basic',
    // Leases on etcd expire by a monotonic clock, and `FakeClock` has no effect on Go programs.
    except: ['etcd'],
    async run({ servers, startA, startB }) {
      await startA()
      servers.fakeClock!.jump(HOUR_MS)
      startB()
    },
  },
}

export function isApplicable(fault: string, server: ServerName): boolean {
  const { topology, except = [] } = FAULTS[fault]!
  return SERVERS[server][topology] !== undefined && !except.includes(server)
}
