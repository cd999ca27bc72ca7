/** The faults of an etcd cluster of three members. */

import { EtcdClient } from '../../../src/backends/etcd/grpc/client.ts'
import { hostNow, sleep } from '../../harness/clocks/host-clock.ts'
import { pick } from '../../harness/random.ts'
import { waitForLeader } from '../../harness/servers/etcd-leader.ts'
import { Etcd } from '../../harness/servers/etcd.ts'
import { failedWith, wasLost } from '../fault-injection/fault-effects.ts'
import { type Fault, loseData } from '../fault-injection/nemesis.ts'
import { createProxiedEndpoint } from '../fault-injection/proxied-endpoint.ts'
import type { Environment, Deployment } from '../fault-injection/run-test.ts'
import type { Endpoint } from '../fault-injection/worker-pool.ts'
import { WORKLOADS, allNames, exclusiveNames } from '../fault-injection/workloads.ts'
import { SLOW_CLOCKS } from './slow-clocks.ts'

const COUNT = 3
/** A pause that is too short to trigger a leader election. */
const SHORT_PAUSE_MS = 100

class EtcdDeployment implements Deployment {
  readonly etcd: Etcd
  readonly admin: EtcdClient
  readonly url: string

  private constructor(etcd: Etcd) {
    this.etcd = etcd
    this.admin = new EtcdClient({ endpoints: etcd.endpoints })
    this.url = `etcd://${etcd.members.map(({ port }) => `127.0.0.1:${port}`).join(',')}`
  }

  static async open(): Promise<EtcdDeployment> {
    return new EtcdDeployment(await Etcd.start(COUNT))
  }

  createEndpoint(): Promise<Endpoint> {
    return createProxiedEndpoint(this.url)
  }

  leader(): Promise<number> {
    return waitForLeader(this.etcd)
  }

  async follower(random: () => number): Promise<number> {
    const leader = await this.leader()
    return pick(
      random,
      [0, 1, 2].filter((index) => index !== leader),
    )
  }

  /** Reads the keys of a lock's requests. */
  async entries(name: string) {
    const key = Buffer.from(`holdfast/lock/${name}/`)
    const rangeEnd = Buffer.from(`holdfast/lock/${name}0`)
    return (await this.admin.call('Range', { key, rangeEnd })).kvs
  }

  async recover(): Promise<void> {
    for (const member of this.etcd.members) {
      member.thaw()
      if (member.hasExited) member.launch()
    }
    await this.etcd.waitUntilHealthy()
  }

  async end(): Promise<void> {
    this.admin.close()
    await this.etcd.end()
  }
}

const faults: readonly Fault<EtcdDeployment>[] = [
  {
    name: 'leader-killed',
    description: 'the leader is killed and restarted',
    inject: async ({ pool, deployment, random }) => {
      const leader = await deployment.leader()
      pool.recordFault(`kill the leader, ${leader}`)
      await deployment.etcd.members[leader]!.kill()
      await sleep(pool.ttlMs * (0.3 + 0.5 * random()))
    },
  },
  {
    name: 'follower-frozen',
    description: 'a follower is paused',
    inject: async ({ pool, deployment, random }) => {
      const follower = await deployment.follower(random)
      pool.recordFault(`freeze a follower, ${follower}`)
      deployment.etcd.members[follower]!.freeze()
      await sleep(pool.ttlMs * (0.5 + random()))
    },
  },
  {
    name: 'member-slow',
    description: 'a member is paused half of the time, as if its disk were slow',
    inject: async ({ pool, deployment, random }) => {
      const slow = pick(random, [0, 1, 2])
      pool.recordFault(`slow down a member, ${slow}`)
      for (const end = hostNow() + pool.ttlMs; hostNow() < end; await sleep(SHORT_PAUSE_MS)) {
        deployment.etcd.members[slow]!.freeze()
        await sleep(SHORT_PAUSE_MS)
        deployment.etcd.members[slow]!.thaw()
      }
    },
  },
  {
    name: 'majority-frozen',
    description: 'two of three members are paused for longer than a lease',
    inject: async ({ pool, deployment, random }) => {
      const indexes = [await deployment.leader(), await deployment.follower(random)]
      pool.recordFault(`pause members ${indexes.join(', ')}`)
      // Pause the leader last and resume it first, or it could revoke leases that its successor
      // keeps.
      for (const member of indexes.toReversed()) deployment.etcd.members[member]!.freeze()
      await sleep(pool.ttlMs * (1.1 + random()))
    },
    hasEffect: (history) => wasLost(history) || failedWith('UNAVAILABLE')(history),
  },
  {
    name: 'all-restarted',
    description: 'all three members are killed, and restart from disk',
    inject: async ({ pool, deployment }) => {
      pool.recordFault('restart all')
      await Promise.all(deployment.etcd.members.map((member) => member.kill()))
    },
  },
  {
    name: 'compacted',
    description: 'the history is compacted, so a reconnecting watch has missed events',
    inject: async ({ pool, deployment }) => {
      pool.recordFault('compact')
      for (const worker of pool.workers) pool.reset(worker)
      const { header } = await deployment.admin.call('Range', { key: Buffer.from('x') })
      await deployment.admin.call('Compact', { revision: header!.revision, physical: true })
    },
  },
  {
    name: 'leases-revoked',
    description: 'an operator revokes the lease of a holder',
    breaks: 'only its holder revokes a lease',
    inject: (context) =>
      loseData(context, 'revoke leases', async () => {
        const { pool, deployment } = context
        const entries = await Promise.all(
          exclusiveNames(pool.prefix).map((name) => deployment.entries(name)),
        )
        const ids = new Set(entries.flat().map(({ lease }) => lease))
        for (const id of ids) if (id !== 0n) await deployment.admin.call('LeaseRevoke', { id })
      }),
  },
  {
    name: 'leader-frozen',
    description: 'the leader is paused for longer than a lease, and resumes',
    breaks: 'a deposed leader does not revoke leases',
    inject: async (context) => {
      const { pool, deployment, random } = context
      const leader = await deployment.leader()
      pool.recordFault(`pause the leader, ${leader}`)
      deployment.etcd.members[leader]!.freeze()
      await sleep(pool.ttlMs * (1.2 + random()))
      pool.recordFault('resume the leader')
      await pool.loseData(
        allNames(pool.prefix),
        async () => deployment.etcd.members[leader]!.thaw(),
        { lateMs: 1000 },
      )
      await sleep(1000)
    },
  },
]

export const etcd: Environment<EtcdDeployment> = {
  name: 'etcd',
  ttlMs: 2000,
  workloads: WORKLOADS,
  prerequisites: new Set(['proxy']),
  faults: [...SLOW_CLOCKS, ...faults],
  open: () => EtcdDeployment.open(),
}
