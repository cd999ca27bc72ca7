/**
 * A plan is everything that happens in one schedule, drawn from its seed: who asks for what and when, how the network behaves, and what
 * goes wrong. It is data, so it can be shrunk by leaving parts of it out.
 *
 * Rare faults are frequent here. One message is late by just a lease, a reply is lost when it matters, and clocks always drift as far as
 * they may.
 */
import type { EtcdPlan } from './etcd/plan.ts'
import type { Random } from './random.ts'

export interface Plan {
  readonly seed: number
  /** Faults happen until this time. */
  readonly faultsUntilMs: number
  readonly site: SitePlan
  readonly allowance: Allowance
  readonly network: Network
  readonly processes: readonly ProcessPlan[]
  readonly faults: readonly FaultPlan[]
}

/** The plan of the coordinator that the processes use. */
export type SitePlan = MemoryPlan | EtcdPlan

export interface MemoryPlan {
  readonly kind: 'memory'
  readonly drift: number
  /** The coordinator is a store of documents, for the register. */
  readonly isDocumentStore?: boolean
  /** How long an answer of that store may take. */
  readonly databaseTimeoutMs?: number
  readonly databaseWatches?: boolean
  /** Each process reads another clock of the store. They differ by so much at most. */
  readonly maxClockSkewMs?: number
}

/** How much more time a coordinator may take than the network and the leases explain. */
export interface Allowance {
  /** From the last fault until the coordinator has recovered. */
  readonly healMs: number
  /** For each task that is served earlier. */
  readonly claimTimeoutMs: number
  /** Until a waiter hears that it holds. */
  readonly noticeMs: number
  /** Until an entry is gone after a leave: so many round trips, and so much more time. */
  readonly leaveWays: number
  /** How many round trips a request may take. */
  readonly requestWays?: number
  readonly leaveMs: number
  /** Until a holder is told that its entry was ended, if the coordinator tells it at all. */
  readonly goneMs?: number
  /** How old the facts in the answer to a renewal may be. */
  readonly renewedMs?: number
}

/** How messages travel. Rates are from 0 to 1, for each message and in each direction. */
export interface Network {
  readonly delayMs: number
  readonly jitterMs: number
  readonly tailRate: number
  readonly tailMs: number
  readonly lossRate: number
  readonly doubleRate: number
  /** The share of lost messages that end in silence, and not in an error. */
  readonly silentRate: number
  /** Wakes may be lost, reach others, or come late and twice, even after all faults are over. They are only hints. */
  readonly wakeLossRate: number
  readonly wakeLateRate: number
  readonly wakeAstrayRate: number
}

export interface ProcessPlan {
  readonly name: string
  /** The number of its stream of random numbers. The stream stays the same when other processes are left out. */
  readonly stream: number
  readonly startAtMs: number
  readonly drift: number
  readonly waiterTtlMs: number
  readonly claimTimeoutMs: number
  readonly requestTimeoutMs: number
  /** Each lane does its tasks one after the other. */
  readonly lanes: readonly (readonly TaskPlan[])[]
  /** Whether a list of commands is one message on its connection. */
  readonly sendsLists: boolean
}

export type Shape = 'mutex' | 'read' | 'write' | 'semaphore'

export interface TaskPlan {
  readonly gapMs: number
  readonly shape: Shape
  readonly name: string
  readonly permits: number
  readonly ttlMs: number
  readonly marginMs: number
  /** 0: a try, which does not wait. */
  readonly waitMs: number
  readonly abortAfterMs: number | undefined
  readonly holdMs: number
  /** How often it reads and writes the register while it holds. */
  readonly accesses: number
  /** The longest time between a read and the write that follows from it. */
  readonly thinkMs: number
  /** Whether it calls `assertHeld()` before each access. */
  readonly careful: boolean
  readonly through: 'run' | 'acquire'
  /** It renews its lease itself, for this share of its ttl. 0: it does not. */
  readonly renewsFor: number
  /** It is a job that succeeds, and is due again after this time. 0: it is none. */
  readonly everyMs: number
  readonly maxHoldMs: number | undefined
}

/** `watch`: a look or a subscription. `connect`: a new connection. */
export type MessageKind =
  | 'acquire'
  | 'renew'
  | 'release'
  | 'read'
  | 'wake'
  | 'watch'
  | 'connect'
  | 'enlist'

/** A node is away, or slow. */
type AwayFault =
  | {
      readonly kind: 'away'
      readonly node: number
      readonly atMs: number
      readonly forMs: number
      readonly silent: boolean
    }
  | {
      readonly kind: 'slow'
      readonly node: number
      readonly atMs: number
      readonly forMs: number
      readonly byMs: number
    }

export type FaultPlan =
  | {
      readonly kind: 'pause' | 'sleep'
      readonly process: string
      readonly atMs: number
      readonly forMs: number
    }
  | {
      readonly kind: 'jump'
      readonly process: string
      readonly atMs: number
      readonly byMs: number
    }
  | {
      readonly kind: 'crash'
      readonly process: string
      readonly atMs: number
      readonly restartAfterMs: number
    }
  | {
      readonly kind: 'partition'
      readonly process: string
      readonly atMs: number
      readonly forMs: number
      readonly ways: 'both' | 'requests' | 'replies'
    }
  | { readonly kind: 'evict'; readonly name: string; readonly atMs: number }
  /** The clock of the server jumps. */
  | { readonly kind: 'clock'; readonly atMs: number; readonly byMs: number }
  | AwayFault
  | { readonly kind: 'forget'; readonly node: number; readonly atMs: number }
  | EtcdFault
  /** Something happens to the `n`-th message of this kind from a process. For a wake: to a process. */
  | {
      readonly kind: 'message'
      readonly process: string
      readonly node?: number
      readonly op: MessageKind
      readonly n: number
      /**
       * - `evict-again`: its entry is evicted, and then the message arrives once more.
       * - `forget`: it is carried out and answered. Right after that its node forgets, or the next fault of `behind` happens.
       * - `late-and-cut`: its answer is late, and then nothing gets through for a while.
       */
      readonly does:
        | 'lose-request'
        | 'lose-reply'
        | 'late-request'
        | 'late-reply'
        | 'again'
        | 'astray'
        | 'evict-again'
        | 'forget'
        | 'late-and-cut'
      readonly ms: number
    }

export type MessageFault = Extract<FaultPlan, { kind: 'message' }>

/** Faults of etcd members. */
export type EtcdFault =
  | AwayFault
  /** The leader steps down, or dies and comes back; after a while there is another. */
  | {
      readonly kind: 'election'
      readonly atMs: number
      readonly gapMs: number
      readonly downMs: number
    }
  /** The leader stands still. If that takes long enough, there is another when it goes on. */
  | { readonly kind: 'freeze'; readonly atMs: number; readonly forMs: number }
  /** All members die, and come back with their disks. */
  | { readonly kind: 'restart'; readonly atMs: number; readonly downMs: number }
  /** The history is removed. With `resets`, connections are lost, so some watches may not have heard of the last changes. */
  | { readonly kind: 'reset'; readonly atMs: number }

export type ProcessFault = Extract<
  FaultPlan,
  { kind: 'pause' | 'sleep' | 'jump' | 'crash' | 'partition' }
>
export type SiteFault =
  | Extract<FaultPlan, { kind: 'evict' | 'clock' | 'away' | 'slow' | 'forget' }>
  | EtcdFault

export const CAPACITY = 3
/** The largest drift that is allowed. The rates of two clocks differ by twice this, and by a hair more. */
export const DRIFT = 0.01

export interface Setting {
  readonly long: boolean
  readonly ttlMs: number
  readonly names: readonly string[]
  readonly leaning: 'mutex' | 'rw' | 'semaphore'
  readonly faultsUntilMs: number
}

export function processOf(random: Random, stream: number, setting: Setting): ProcessPlan {
  const { long, ttlMs, faultsUntilMs } = setting
  const tasks = long ? random.whole(6, 14) : random.whole(3, 5)
  return {
    name: `p${stream}`,
    stream,
    startAtMs: random.chance(0.5) ? 0 : random.between(0, faultsUntilMs / 4),
    drift: random.pick([-DRIFT, DRIFT]),
    waiterTtlMs: 3 * ttlMs,
    claimTimeoutMs: ttlMs * random.pick([0.5, 1, 2]),
    requestTimeoutMs: Math.max(150, ttlMs * random.pick([0.3, 0.6, 1.5])),
    lanes: Array.from({ length: random.chance(0.25) ? 2 : 1 }, () =>
      Array.from({ length: tasks }, () => taskOf(random, setting)),
    ),
    sendsLists: random.chance(0.5),
  }
}

function taskOf(random: Random, { ttlMs, names, leaning }: Setting): TaskPlan {
  const usual = { mutex: 1, read: 1, write: 1, semaphore: 1 }
  const shape: Shape = random.weighted(
    {
      mutex: { ...usual, mutex: 20 },
      rw: { ...usual, read: 10, write: 10 },
      semaphore: { ...usual, semaphore: 20 },
    }[leaning],
  )
  return {
    gapMs: random.chance(0.5) ? random.between(0, 20) : random.between(0, ttlMs / 2),
    shape,
    name: random.pick(names),
    permits: random.chance(0.3) ? random.whole(1, CAPACITY) : 1,
    ttlMs,
    // Above what clocks may drift apart, and far below the default. So a mistake shows sooner.
    marginMs: random.chance(0.8) ? Math.max(8, ttlMs * 0.03) : ttlMs * 0.3,
    waitMs: waitOf(random, ttlMs),
    // Often the task gives up at once, while the join is on its way.
    abortAfterMs: random.chance(0.15)
      ? random.between(0, random.pick([10, ttlMs * 1.5]))
      : undefined,
    holdMs: random.chance(0.6) ? random.between(0, ttlMs * 0.3) : random.between(0, ttlMs * 1.6),
    accesses: random.whole(0, 3),
    thinkMs: random.chance(0.7) ? 10 : ttlMs * random.between(0.1, 0.5),
    careful: random.chance(0.5),
    through: random.chance(0.25) ? 'run' : 'acquire',
    renewsFor: random.chance(0.15) ? random.pick([0.3, 0.6, 1]) : 0,
    everyMs: random.chance(0.15) ? random.between(0, ttlMs) : 0,
    maxHoldMs: random.chance(0.08) ? random.between(10, ttlMs) : undefined,
  }
}

/** Some tasks hold for longer than their ttl. So it matters which servers still know them. */
export function longer(random: Random, task: TaskPlan): TaskPlan {
  return random.chance(0.4) ? { ...task, holdMs: task.ttlMs * random.between(1, 3) } : task
}

function waitOf(random: Random, ttlMs: number): number {
  switch (random.weighted({ forever: 6, while: 3, not: 2 })) {
    case 'forever':
      return Infinity
    case 'while':
      return random.between(20, ttlMs * 2)
    case 'not':
      return 0
  }
}

/**
 * Whether a process sleeps at some time. A sleep and a wall clock that is set back in the same second hide each other. That limit is
 * documented, and not tested.
 */
export function sleeps(faults: readonly FaultPlan[], process: string): boolean {
  return faults.some((fault) => fault.kind === 'sleep' && fault.process === process)
}
