/** The faults of an etcd cluster of three members. */
import { EtcdClient } from '../../src/backends/etcd/index.ts'
import { hostNow, sleep } from '../../harness/clocks/host-clock.ts'
import type { Line } from '../torture/workers.ts'
import type { Fault, Need } from '../torture/nemesis.ts'
import { forgets } from '../torture/nemesis.ts'
import { askedInVain, wasLost } from '../torture/felt.ts'
import { lineTo } from '../torture/lines.ts'
import { pick } from '../../harness/random.ts'
import type { Arena, Place } from '../torture/trial.ts'
import { WORKLOADS, allNames, exclusiveNames } from '../torture/workloads.ts'
import { Etcd } from '../../harness/servers/etcd.ts'
import { waitForLeader } from '../../harness/servers/etcd-leader.ts'
import { SLOW_CLOCKS } from './slow-clocks.ts'

const COUNT = 3
/** A pause that is too short to trigger a leader election. */
const STILL_MS = 100

class EtcdPlace implements Place {
  readonly etcd: Etcd
  readonly admin: EtcdClient
  readonly url: string

  private constructor(etcd: Etcd) {
    this.etcd = etcd
    this.admin = new EtcdClient({ endpoints: etcd.endpoints })
    this.url = `etcd://${etcd.members.map(({ port }) => `127.0.0.1:${port}`).join(',')}`
  }

  static async open(): Promise<EtcdPlace> {
    return new EtcdPlace(await Etcd.start(COUNT))
  }

  lay(): Promise<Line> {
    return lineTo(this.url)
  }

  leader(): Promise<number> {
    return waitForLeader(this.etcd)
  }

  async follower(random: () => number): Promise<number> {
    const leader = await this.leader()
    return pick(
      random,
      [0, 1, 2].filter((place) => place !== leader),
    )
  }

  /** Reads the keys of a lock's requests. */
  async entries(name: string) {
    const key = Buffer.from(`holdfast/lock/${name}/`)
    const rangeEnd = Buffer.from(`holdfast/lock/${name}0`)
    return (await this.admin.call('Range', { key, rangeEnd })).kvs
  }

  async recovers(): Promise<void> {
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

const faults: readonly Fault<EtcdPlace>[] = [
  {
    name: 'leader-killed',
    about: 'the leader is killed and restarted',
    strike: async ({ workers, place, random }) => {
      const leader = await place.leader()
      workers.note(`kill the leader, ${leader}`)
      await place.etcd.members[leader]!.kill()
      await sleep(workers.ttlMs * (0.3 + 0.5 * random()))
    },
  },
  {
    name: 'follower-frozen',
    about: 'a follower is paused',
    strike: async ({ workers, place, random }) => {
      const follower = await place.follower(random)
      workers.note(`freeze a follower, ${follower}`)
      place.etcd.members[follower]!.freeze()
      await sleep(workers.ttlMs * (0.5 + random()))
    },
  },
  {
    name: 'member-slow',
    about: 'a member is paused half of the time, as if its disk were slow',
    strike: async ({ workers, place, random }) => {
      const slow = pick(random, [0, 1, 2])
      workers.note(`slow down a member, ${slow}`)
      for (const end = hostNow() + workers.ttlMs; hostNow() < end; await sleep(STILL_MS)) {
        place.etcd.members[slow]!.freeze()
        await sleep(STILL_MS)
        place.etcd.members[slow]!.thaw()
      }
    },
  },
  {
    name: 'majority-frozen',
    about: 'two of three members are paused for longer than a lease',
    strike: async ({ workers, place, random }) => {
      const places = [await place.leader(), await place.follower(random)]
      workers.note(`pause members ${places.join(', ')}`)
      // Pause the leader last and resume it first, or it could revoke leases that its successor
      // keeps.
      for (const member of places.toReversed()) place.etcd.members[member]!.freeze()
      await sleep(workers.ttlMs * (1.1 + random()))
    },
    felt: (history) => wasLost(history) || askedInVain('UNAVAILABLE')(history),
  },
  {
    name: 'all-restarted',
    about: 'all three members are killed, and restart from disk',
    strike: async ({ workers, place }) => {
      workers.note('restart all')
      await Promise.all(place.etcd.members.map((member) => member.kill()))
    },
  },
  {
    name: 'compacted',
    about: 'the history is compacted, so a reconnecting watch has missed events',
    strike: async ({ workers, place }) => {
      workers.note('compact')
      for (const hand of workers.hands) workers.reset(hand)
      const { header } = await place.admin.call('Range', { key: Buffer.from('x') })
      await place.admin.call('Compact', { revision: header!.revision, physical: true })
    },
  },
  {
    name: 'leases-revoked',
    about: 'an operator revokes the lease of a holder',
    breaks: 'only its holder revokes a lease',
    strike: (scene) =>
      forgets(scene, 'revoke leases', async () => {
        const { workers, place } = scene
        const entries = await Promise.all(
          exclusiveNames(workers.prefix).map((name) => place.entries(name)),
        )
        const ids = new Set(entries.flat().map(({ lease }) => lease))
        for (const id of ids) if (id !== 0n) await place.admin.call('LeaseRevoke', { id })
      }),
  },
  {
    name: 'leader-frozen',
    about: 'the leader is paused for longer than a lease, and resumes',
    breaks: 'a deposed leader does not revoke leases',
    strike: async (scene) => {
      const { workers, place, random } = scene
      const leader = await place.leader()
      workers.note(`pause the leader, ${leader}`)
      place.etcd.members[leader]!.freeze()
      await sleep(workers.ttlMs * (1.2 + random()))
      workers.note('resume the leader')
      await workers.forgets(
        allNames(workers.prefix),
        async () => place.etcd.members[leader]!.thaw(),
        { lateMs: 1000 },
      )
      await sleep(1000)
    },
  },
]

const WIRED: ReadonlySet<Need> = new Set(['wire'])

export const etcd: Arena<EtcdPlace> = {
  name: 'etcd',
  ttlMs: 2000,
  workloads: WORKLOADS,
  has: WIRED,
  faults: [...SLOW_CLOCKS, ...faults],
  open: () => EtcdPlace.open(),
}
