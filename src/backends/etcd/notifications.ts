/**
 * Tells the owners of entries that their turn has come, or that their entry is gone. Each name with a waiter has a copy of its queue here, kept
 * up to date by a watch. The copy says who should ask.
 *
 * The copy is a cache, and may be wrong. A grant or a loss must rest on a linearizable read, or on
 * a comparison that etcd evaluates in a transaction.
 */
import type { BackendEvent } from '../../contract.ts'
import type { Runtime, Timer } from '../../runtime/runtime.ts'
import { Listeners } from '../shared/listeners.ts'
import type { EtcdClient } from './client.ts'
import type { KeyRange, EtcdPlace } from './keys.ts'
import { holdersOf, keysOf, placeOf } from './keys.ts'
import type { Message } from './rpc.ts'
import { EVENT } from './rpc.ts'
import { Watches } from './watches.ts'

/** After an error, the watch starts again after this time. */
const AGAIN_MS = 500
/** How long an unused copy is kept, because its name is likely to be used again. */
const IDLE_MS = 1000
/** A holder for longer than this watches its key, so that it hears at once if etcd ends its lease too early. */
const MOMENT_MS = 25

/** All entries of a name, in the order of their creation, as they were at this revision. */
export interface EtcdQueue {
  readonly revision: number
  readonly places: readonly EtcdPlace[]
}

/** An entry whose owner wants to know when it is its turn, and when it ends. */
export interface Member {
  readonly name: string
  readonly key: Buffer
  readonly fencingToken: number
  /** The last news that its owner was told. */
  news?: string
  /** The cached request, as it was when it reached the front of the cached queue. */
  turn?: EtcdPlace | undefined
  /** Fires when the entry has been held for a moment. */
  moment?: Timer
}

export class Notifications {
  readonly #runtime: Runtime
  readonly #read: (name: string) => Promise<EtcdQueue>
  readonly #watches: Watches
  readonly #listeners = new Listeners()
  readonly #copies = new Map<string, QueueCopy>()
  #closed = false

  /** @param read asks etcd for a queue */
  constructor(client: EtcdClient, read: (name: string) => Promise<EtcdQueue>) {
    this.#runtime = client.runtime
    this.#read = read
    this.#watches = new Watches(client)
  }

  listen(hear: (hint: BackendEvent) => void): () => void {
    return this.#listeners.add(hear)
  }

  /** The cached queue of a watched name. It has no revision, because it proves nothing. */
  queueOf(name: string): readonly EtcdPlace[] | undefined {
    return this.#copies.get(name)?.queue
  }

  /** How many are ahead of a waiter. -1: it is not known. */
  aheadOf({ name, fencingToken }: Member): number {
    return this.queueOf(name)?.findIndex((place) => place.fencingToken === fencingToken) ?? -1
  }

  /** From now on, its owner is told when it is its turn, and when it ends. */
  waits(member: Member): void {
    if (!this.#closed) this.#copyOf(member.name).add(member)
  }

  /** Its owner knows that it holds. Most entries are released before anybody has to watch them. */
  holds(member: Member): void {
    member.news = 'holds'
    member.moment = this.#runtime.after(MOMENT_MS, () => this.waits(member))
  }

  /** Rebuilds a cached queue that wrongly reported the member as deleted, and watches it again. */
  resync(member: Member): void {
    if (this.#closed) return
    this.#copies.get(member.name)?.reset()
    this.waits(member)
  }

  isOver(member: Member): void {
    member.moment?.cancel()
    this.#copies.get(member.name)?.remove(member)
  }

  close(): void {
    this.#closed = true
    for (const copy of this.#copies.values()) copy.close()
    this.#listeners.clear()
    this.#watches.close()
  }

  #copyOf(name: string): QueueCopy {
    const known = this.#copies.get(name)
    if (known) return known
    const copy = new QueueCopy({
      name,
      range: keysOf(name),
      watches: this.#watches,
      runtime: this.#runtime,
      read: () => this.#read(name),
      tell: (hint) => this.#listeners.tell(hint),
      idle: () => {
        copy.close()
        this.#copies.delete(name)
      },
    })
    this.#copies.set(name, copy)
    return copy
  }
}

export interface QueueCopyParts {
  readonly name: string
  readonly range: KeyRange
  readonly watches: Pick<Watches, 'watch'>
  readonly runtime: Runtime
  readonly read: () => Promise<EtcdQueue>
  readonly tell: (hint: BackendEvent) => void
  /** The copy is no longer used. */
  readonly idle: () => void
}

/** A copy of the queue of one name. */
export class QueueCopy {
  readonly #parts: QueueCopyParts
  readonly #members = new Set<Member>()
  /** In the order of their creation. */
  #places = new Map<string, EtcdPlace>()
  /** The copy has all changes up to this revision. */
  #revision = 0
  /** Events that came while the queue was read. */
  #early: Message<'Event'>[] | undefined
  #isClosed = false
  #stop = (): void => {}
  #again: Timer | undefined
  #retiring: Timer | undefined

  constructor(parts: QueueCopyParts) {
    this.#parts = parts
    this.#start()
  }

  /** The queue, if the copy is complete. It may be a moment old. */
  get queue(): readonly EtcdPlace[] | undefined {
    return this.#early || this.#revision === 0 ? undefined : [...this.#places.values()]
  }

  /** Discards the cached queue, and starts over with a new watch. */
  reset(): void {
    this.#stop()
    this.#again?.cancel()
    this.#places.clear()
    this.#revision = 0
    this.#start()
  }

  add(member: Member): void {
    this.#members.add(member)
    this.#tell([member])
  }

  remove(member: Member): void {
    if (!this.#members.delete(member) || this.#isClosed) return
    this.#retiring ??= this.#parts.runtime.after(IDLE_MS, () => {
      this.#retiring = undefined
      if (this.#members.size === 0) this.#parts.idle()
    })
  }

  close(): void {
    this.#isClosed = true
    this.#stop()
    this.#again?.cancel()
    this.#retiring?.cancel()
  }

  #start(): void {
    // Nobody is told of the error, because the owners of entries ask from time to time.
    const failed = (): void => {
      if (this.#isClosed) return
      this.#stop()
      this.#again = this.#parts.runtime.after(AGAIN_MS, () => this.#start())
    }
    this.#stop = this.#parts.watches.watch(this.#parts.range, {
      stands: () => void this.#read().catch(failed),
      heard: (events) => {
        if (this.#early) this.#early.push(...events)
        else this.#take(events)
      },
      ended: failed,
    })
  }

  async #read(): Promise<void> {
    const early: Message<'Event'>[] = (this.#early = [])
    const { places, revision } = await this.#parts.read()
    // The watch was opened again meanwhile, and the queue is being read once more.
    if (this.#early !== early) return
    this.#early = undefined
    this.#places = new Map(places.map((place) => [place.key.toString(), place]))
    this.#revision = revision
    this.#take(early)
  }

  #take(events: readonly Message<'Event'>[]): void {
    for (const { type, kv } of events) {
      const { key, modRevision } = kv!
      // The queue was read later than this.
      if (modRevision <= this.#revision) continue
      if (type === EVENT.delete) this.#places.delete(key.toString())
      else this.#places.set(key.toString(), placeOf(kv!))
    }
    this.#revision = Math.max(this.#revision, events.at(-1)?.kv!.modRevision ?? 0)
    this.#tell(this.#members)
  }

  /** Tell these members their news. */
  #tell(members: Iterable<Member>): void {
    const { name, tell } = this.#parts
    const places = [...this.#places.values()]
    const holding = holdersOf(places)
    const lastFencingToken = holding.at(-1)?.fencingToken ?? 0
    const retained = holding.find(({ record }) => record.retainedUntil !== undefined)
    for (const member of members) {
      const { fencingToken } = member
      const place = this.#places.get(member.key.toString())
      const isGone = !place
      // The copy may not have heard of the member yet.
      if (isGone && this.#revision < fencingToken) continue
      // The first waiter has to know when a lingering entry ends.
      const isNext = retained && places[holding.length]?.fencingToken === fencingToken
      const news = isGone
        ? 'gone'
        : fencingToken <= lastFencingToken
          ? 'holds'
          : isNext
            ? `next ${retained.modRevision}`
            : ''
      if (news === 'holds' && news !== member.news && place === places[0]) member.turn = place
      if (news !== '' && news !== member.news) tell({ type: 'request-changed', name, fencingToken })
      member.news = news
      if (isGone) this.remove(member)
    }
  }
}
