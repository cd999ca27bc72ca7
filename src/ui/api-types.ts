/** The JSON that the page gets from its server. Points in time are Unix time in milliseconds, by the clock of that server. */
import { visible } from '../util/format.ts'

/**
 * The state of a lock, the worst first. `stuck`: a holder has missed a renewal. `deadlock`: holders wait for each other. `slow`: somebody
 * has waited for a long time. `blocked`: the holder is itself waiting for another lock. `over`: a job is done, and not
 * due yet.
 */
export const STATES = [
  'stuck',
  'deadlock',
  'unreadable',
  'slow',
  'blocked',
  'held',
  'over',
  'free',
] as const
export type State = (typeof STATES)[number]

/** Nobody gets it, unless something happens. */
export function isStuck(state: State): boolean {
  return STATES.indexOf(state) < STATES.indexOf('slow')
}

/** A holder or a waiter. */
export interface Person {
  /** Its only name: `web-2 pid 4121 (nightly report)` */
  readonly text: string
  /** The same without its label. One process may use several. */
  readonly process: string
  /** Empty if it is not known. */
  readonly user: string
  readonly fencingToken: string
  readonly askedAt: number
  /** The start of the hold, or of the wait. */
  readonly since: number
  /** Nobody else can hold the lock meanwhile. */
  readonly isExclusive: boolean
  /** It is meant to wait while others work: a candidate in an election. */
  readonly standsBy: boolean
  /** How long it has waited, or had waited for the grant. */
  readonly waitedMs: number
  /** When the lease ends without a renewal. */
  readonly until: number
  readonly leaseMs: number
  /** Set if the holder has missed a renewal: how long ago the last one was. */
  readonly unrenewedMs?: number
  /** What that can mean: `dead, frozen or cut off`. */
  readonly silence?: string
  readonly retained: boolean
  /** The lock under which it waits. */
  readonly under?: { readonly name: string; readonly fencingToken: string }
  /** The shell command that asks this holder to release or, if it does not renew, takes the lock away. */
  readonly release?: string
  /** The shell command that shows whether its process still runs. */
  readonly check?: string
}

export interface WatchedLock {
  /** `lock orders:42`: the kind and the name. */
  readonly key: string
  readonly name: string
  readonly kind: string
  readonly state: State
  readonly holders: readonly Person[]
  /** The first of those who wait or stand by. */
  readonly waiters: readonly Person[]
  /** How many wait, and how many stand by. */
  readonly waiting: number
  readonly standby: number
  /** When the server said this. */
  readonly seenAt: number
  /** Since when these holders have kept somebody waiting: one caller, or several that gave up one after the other. */
  readonly keptSince?: number
  /** Why it cannot be read. */
  readonly trouble?: string
}

/**
 * How a hold ended, as far as the board has seen it. `released`: its holder renewed, and the lock was free before the lease ended. `lost`: its
 * holder had missed a renewal, and the lease ended. `taken away`: by an operator. `not seen`: anything may have happened.
 */
export type End = 'released' | 'lost' | 'taken away' | 'not seen'

/** A hold that is over. */
export interface Past {
  readonly key: string
  readonly owner: string
  readonly fencingToken: string
  readonly from: number
  /** If the end was not seen: when the holder was last seen. */
  readonly to: number
  readonly waitedMs: number
  readonly end: End
  /** The last renewal, if the lock was lost. */
  readonly renewedAt?: number
}

/** A hold in the timeline. `to` is missing while it lasts. */
export interface Bar {
  readonly owner: string
  readonly from: number
  readonly to?: number
  /** Holds that overlap stand below each other. */
  readonly lane: number
  /** Somebody waited meanwhile. */
  readonly isBusy: boolean
  readonly end?: End
  /** The holder has not renewed since then. */
  readonly renewedAt?: number
}

/** One name, or several that look alike: `order:*`. */
export interface LockRow {
  readonly key: string
  readonly name: string
  readonly kind: string
  readonly state: State
  /** How many names are in this row, if it is more than one. */
  readonly names?: number
  /** How many of them are held. */
  readonly held: number
  /** The first holder, or the one that has missed a renewal. */
  readonly holder?: Person
  readonly waiting: number
  readonly standby: number
  /** The first of them. */
  readonly next?: Person
  /** The last hold in the window that is over, and when one was lost. */
  readonly last?: Past
  readonly lostAt?: number
  readonly bars: readonly Bar[]
  /** If there are too many holds for bars: how many there were in each part of the window. */
  readonly density?: readonly number[]
  /** How many waited in each part of the window; left out if nobody did. */
  readonly queue?: readonly number[]
}

/** A sentence about something that is wrong: `name what`, and `more` behind it. */
export interface PageFinding {
  readonly state: State
  /** The lock that it is about. */
  readonly key: string
  readonly name: string
  readonly what: string
  readonly more: string
  /** It is over, but the page still shows it for a moment. */
  readonly isOver?: boolean
  /** The process that is the cause. Then several locks share one finding. */
  readonly process?: string
}

/** Something that a person should know in the morning. */
export interface Unusual {
  readonly at: number
  readonly tag:
    | 'lost'
    | 'taken away'
    | 'asked'
    | 'deadlock'
    | 'long wait'
    | 'new leader'
    | 'no answer'
    | 'not watched'
  /** The lock that it is about, if it is about one. */
  readonly key: string
  readonly text: string
  /** Whose fault it is. Then several locks share one event. */
  readonly process?: string
  /** When that process first asked for a lock again. */
  readonly backAt?: number
  /** How often it happened to this lock, and how many other locks it happened to. `last`: when it happened last. */
  readonly times?: number
  readonly others?: number
  readonly last?: number
}

/** Everything about one lock. */
export interface Detail extends WatchedLock {
  readonly finding?: PageFinding
  /** Other locks of the same process. */
  readonly also: readonly Pick<WatchedLock, 'key' | 'name' | 'state'>[]
  /** The last ones come first. */
  readonly earlier: readonly Past[]
}

export interface Snapshot {
  readonly at: number
  /** The address of the server, or its kind. */
  readonly server: string
  /** Set while the server of the locks does not answer: since when, and why. */
  readonly away?: { readonly since: number; readonly text: string }
  /** Why the history cannot be written to its file. */
  readonly unwritten?: string
  readonly title: string
  readonly findings: readonly PageFinding[]
  /** The first rows that match. */
  readonly rows: readonly LockRow[]
  readonly matching: number
  /** The server has more names than are read. */
  readonly isPartial: boolean
  readonly names: number
  /** The same, with those that were held in the window. */
  readonly all: number
  readonly waiting: number
  /** How many are stuck, and how many were lost in the last 24 hours. */
  readonly stuck: number
  readonly lost: number
  /** The window of the timeline. */
  readonly from: number
  readonly to: number
  /** Nothing is known about the time before. */
  readonly watchedSince: number
  /** The last 24 hours in equal parts: how many waited at most. */
  readonly night: { readonly from: number; readonly waiting: readonly number[] }
  readonly events: readonly Unusual[]
  readonly detail?: Detail
  readonly allowsRelease: boolean
}

/** The name of a lock for people, from its key. */
export function nameIn(key: string): string {
  return visible(key.slice(key.indexOf(' ') + 1))
}
