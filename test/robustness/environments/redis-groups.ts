/** Redis servers with failover: a primary with sentinels, and a cluster. */

import { eventually, sleep } from '../../harness/clocks/host-clock.ts'
import { pick } from '../../harness/random.ts'
import {
  ClusterGroup,
  SentinelGroup,
  sendCommand,
  stopReplication,
} from '../../harness/servers/redis-groups.ts'
import type { RedisServer } from '../../harness/servers/redis.ts'
import { wasLost } from '../fault-injection/fault-effects.ts'
import { loseServer } from '../fault-injection/lose-server.ts'
import { type Fault, whileHolding } from '../fault-injection/nemesis.ts'
import type { Environment, Deployment } from '../fault-injection/run-test.ts'
import { createSlowReplies } from '../fault-injection/slow-replies.ts'
import { WORKLOADS, exclusiveNames } from '../fault-injection/workloads.ts'
import { SLOW_CLOCKS } from './slow-clocks.ts'

/**
 * The failure detection timeout. It is long enough to prevent unplanned failovers, so that every
 * data loss is recorded in the history.
 */
const DOWN_MS = 3000

/** A pause also delays the pings of the sentinels, and must not cause a failover. */
const MAX_PAUSE_MS = DOWN_MS - 1000

const REPLICATED = 'acknowledged writes have reached the promoted replica'

/**
 * A replicated topology. Workers connect without a proxy, because servers announce their addresses.
 */
class GroupDeployment<G extends SentinelGroup | ClusterGroup> implements Deployment {
  readonly group: G
  readonly url: string

  constructor(group: G) {
    this.group = group
    this.url = group.url
  }

  async createEndpoint(): Promise<{ url: string }> {
    return { url: this.url }
  }

  recover(): Promise<void> {
    return this.group.heal()
  }

  end(): Promise<void> {
    return this.group.end()
  }
}

const keyOf = (name: string): string => `holdfast:{lock:${name}}`

/** Whether one of these servers is a primary. */
export async function hasPrimary(servers: readonly Pick<RedisServer, 'port'>[]): Promise<boolean> {
  const roles = await Promise.allSettled(servers.map(({ port }) => sendCommand(port, 'ROLE')))
  return roles.some(
    (role) => role.status === 'fulfilled' && (role.value as unknown[])[0] === 'master',
  )
}

/** Without a proxy, replies are slow because the primaries pause their clients repeatedly. */
const slowReplies = createSlowReplies<GroupDeployment<SentinelGroup | ClusterGroup>>(
  async ({ pool, deployment }, { delayMs, durationMs, onSlow }) => {
    const pauseMs = Math.min(delayMs, MAX_PAUSE_MS)
    const ports = await deployment.group.primaryPorts()
    for (let elapsedMs = 0; elapsedMs < durationMs; elapsedMs += pauseMs) {
      pool.recordFault(`pause all clients for ${pauseMs} ms`)
      await Promise.all(ports.map((port) => sendCommand(port, 'CLIENT', 'PAUSE', String(pauseMs))))
      if (elapsedMs === 0) onSlow?.()
      await sleep(pauseMs)
    }
  },
)

const ofSentinels: readonly Fault<GroupDeployment<SentinelGroup>>[] = [
  {
    name: 'failover',
    description: 'the primary is killed, and a replica that lacks the latest grants takes over',
    breaks: REPLICATED,
    inject: async (context) => {
      const { group } = context.deployment
      const old = await group.primary()
      await stopReplication(old)
      await loseServer(context, 'failover', {
        kill: () => old.kill(),
        replace: () => eventually(async () => (await group.primary()) !== old, 'another primary'),
        isPrimary: () => hasPrimary(group.servers.filter((server) => server !== old)),
      })
    },
    hasEffect: wasLost,
  },
]

const ofCluster: readonly Fault<GroupDeployment<ClusterGroup>>[] = [
  {
    name: 'failover',
    description: 'a primary is killed, and its replica, which lacks the latest grants, takes over',
    breaks: REPLICATED,
    inject: async (context) => {
      const { group } = context.deployment
      const name = pick(context.random, exclusiveNames(context.pool.prefix))
      const old = await group.primaryOf(keyOf(name))
      const [, , replicas] = (await sendCommand(old.port, 'ROLE')) as [string, number, string[][]]
      await stopReplication(old)
      const isReplaced = async (): Promise<boolean> => (await group.primaryOf(keyOf(name))) !== old
      const replacement = {
        names: [name],
        kill: () => old.kill(),
        replace: () => eventually(isReplaced, 'another primary'),
        isPrimary: () => hasPrimary(replicas.map(([, port]) => ({ port: Number(port) }))),
      }
      await loseServer(context, 'failover', replacement, { name })
    },
    hasEffect: wasLost,
  },
  {
    name: 'slot-migrated',
    description: 'the slot of a lock moves to another primary while it is in use',
    inject: async (context) => {
      const { pool, deployment, random } = context
      const names = exclusiveNames(pool.prefix)
      pool.recordFault('migrate a slot')
      await deployment.group.migrate(keyOf(pick(random, names)))
      if (!pool.hasPlainClient) return
      // Plain keys have slots of their own. One key moves while it is held and renewed, and the
      // other one is taken and released in a slot that is migrating.
      await whileHolding(context, async () => {
        pool.recordFault('migrate the slots of the plain keys')
        for (const name of names) await deployment.group.migrate(name, () => sleep(pool.ttlMs / 2))
      })
    },
  },
]

export const sentinel: Environment<GroupDeployment<SentinelGroup>> = {
  name: 'sentinel',
  ttlMs: 2000,
  workloads: WORKLOADS,
  prerequisites: new Set(),
  faults: [...SLOW_CLOCKS, slowReplies, ...ofSentinels],
  open: async () => new GroupDeployment(await SentinelGroup.start({ downMs: DOWN_MS })),
}

export const cluster: Environment<GroupDeployment<ClusterGroup>> = {
  name: 'cluster',
  ttlMs: 2000,
  workloads: WORKLOADS,
  prerequisites: new Set(),
  faults: [...SLOW_CLOCKS, slowReplies, ...ofCluster],
  open: async () => new GroupDeployment(await ClusterGroup.start({ downMs: DOWN_MS })),
}
