/** Redis servers with failover: a primary with sentinels, and a cluster. */
import type { Fault } from '../torture/nemesis.ts'
import { forgets } from '../torture/nemesis.ts'
import { pick } from '../../harness/random.ts'
import type { Arena, Place } from '../torture/trial.ts'
import { WORKLOADS, exclusiveNames } from '../torture/workloads.ts'
import { ClusterGroup, SentinelGroup } from '../../harness/servers/redis-groups.ts'
import { SLOW_CLOCKS } from './slow-clocks.ts'

/**
 * The failure detection timeout. It is long enough to prevent unplanned failovers, so that every
 * data loss is recorded in the history.
 */
const DOWN_MS = 3000

const REPLICATED = 'acknowledged writes have reached the promoted replica'

/**
 * A replicated topology. Workers connect without a proxy, because servers announce their addresses.
 */
class GroupPlace<G extends SentinelGroup | ClusterGroup> implements Place {
  readonly group: G
  readonly url: string

  constructor(group: G) {
    this.group = group
    this.url = group.url
  }

  async lay(): Promise<{ url: string }> {
    return { url: this.url }
  }

  recovers(): Promise<void> {
    return this.group.heal()
  }

  end(): Promise<void> {
    return this.group.end()
  }
}

const keyOf = (name: string): string => `holdfast:{lock:${name}}`

const ofSentinels: readonly Fault<GroupPlace<SentinelGroup>>[] = [
  {
    name: 'failover',
    about: 'the primary is killed while a lock is held, and a replica takes over',
    breaks: REPLICATED,
    strike: (scene) => forgets(scene, 'failover', () => scene.place.group.failOver()),
  },
]

const ofCluster: readonly Fault<GroupPlace<ClusterGroup>>[] = [
  {
    name: 'failover',
    about: 'a primary is killed while a lock is held, and its replica takes over',
    breaks: REPLICATED,
    strike: (scene) => {
      const name = pick(scene.random, exclusiveNames(scene.workers.prefix))
      return forgets(scene, 'failover', () => scene.place.group.failOver(keyOf(name)))
    },
  },
  {
    name: 'slot-migrated',
    about: 'the slot of a lock moves to another primary while it is in use',
    strike: async ({ workers, place, random }) => {
      workers.note('migrate a slot')
      await place.group.migrate(keyOf(pick(random, exclusiveNames(workers.prefix))))
    },
  },
]

export const sentinel: Arena<GroupPlace<SentinelGroup>> = {
  name: 'sentinel',
  ttlMs: 2000,
  workloads: WORKLOADS,
  has: new Set(),
  faults: [...SLOW_CLOCKS, ...ofSentinels],
  open: async () => new GroupPlace(await SentinelGroup.start({ downMs: DOWN_MS })),
}

export const cluster: Arena<GroupPlace<ClusterGroup>> = {
  name: 'cluster',
  ttlMs: 2000,
  workloads: WORKLOADS,
  has: new Set(),
  faults: [...SLOW_CLOCKS, ...ofCluster],
  open: async () => new GroupPlace(await ClusterGroup.start({ downMs: DOWN_MS })),
}
