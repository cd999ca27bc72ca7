/**
 * The queues, as they stand in the keys of etcd. The queue of a name is the order in which its keys were created, and the first ones hold. Each
 * change is a transaction, which does nothing if somebody else was faster.
 */
import type {
  RequestSnapshot,
  NotFoundResult,
  QueueSnapshot,
  WaitingResult,
} from '../../contract.ts'
import { TOMBSTONE_TTL_MS } from '../../contract.ts'
import { nextTick } from '../../runtime/next-tick.ts'
import type { EtcdClient } from './client.ts'
import type { EntryRecord, KeyRange, EtcdPlace } from './keys.ts'
import { encode, goneKeyOf, holdersOf, keyOf, keysOf, placeOf, unchanged } from './keys.ts'
import type { EtcdLease, EtcdLeases } from './leases.ts'
import type { EtcdQueue } from './notifications.ts'
import { Requests } from './operations.ts'
import type { Message, Sent } from './rpc.ts'
import { BY, IS, OF, ORDER } from './rpc.ts'

const FORCE_RELEASED = 'evicted'
/** How many places from the front a waiter reads. If it read all of them, the work of a crowd would grow with the square of its size. */
export const FRONT = 16

export class Queues {
  readonly #client: EtcdClient
  readonly #requests: Requests
  /** Reads travel by themselves. Together with a write, they would hold up all other writes of the cluster. */
  readonly #ranges: Requests
  readonly #leases: EtcdLeases
  /** The reads of this turn of the event loop. */
  readonly #reads = new Map<string, Promise<EtcdQueue>>()

  constructor(client: EtcdClient, leases: EtcdLeases) {
    this.#client = client
    this.#requests = new Requests(client)
    this.#ranges = new Requests(client)
    this.#leases = leases
  }

  /**
   * The queue of a name. Those who ask in the same turn of the event loop share one request, because etcd sorts the whole queue for each.
   *
   * @param limit how many places from the front; 0: all
   */
  read(name: string, limit = 0): Promise<EtcdQueue> {
    const what = `${limit} ${name}`
    const known = this.#reads.get(what)
    if (known) return known
    if (this.#reads.size === 0) nextTick(() => this.#reads.clear())
    const reading = this.#range({ ...byCreation(keysOf(name)), limit })
    this.#reads.set(what, reading)
    return reading
  }

  /** The same with one entry alone. */
  readEntry(key: Buffer): Promise<EtcdQueue> {
    return this.#range({ key })
  }

  /** What a waiter needs to know: who holds, and whether its own entry is there. That one is number `FRONT` if it is further behind. */
  async readFront(name: string, key: Buffer): Promise<EtcdQueue> {
    const [front, own] = await Promise.all([this.read(name, FRONT), this.readEntry(key)])
    if (front.places.some((place) => place.key.equals(key))) return front
    // Others may hold as well, further behind. And if the time of a lingering entry is over, the front is shorter, even of a long queue.
    if (front.places.length < FRONT || holdersOf(front.places).length === FRONT)
      return this.read(name)
    return { ...front, places: [...front.places, ...own.places] }
  }

  /**
   * Put a new entry behind those that were seen.
   *
   * An entry that would hold must have seen everybody who is there. A waiter only needs somebody to stand behind, because all entries of a
   * name have the same capacity. It picks the last one, because in a crowd the first one is usually gone when the request arrives.
   *
   * @returns its fence, and how many are ahead. Or the queue as it is, if it is not as it was seen. `undefined`: the lease has ended
   */
  async add(
    name: string,
    record: EntryRecord,
    seen: EtcdQueue,
    lease: EtcdLease,
  ): Promise<
    Pick<WaitingResult, 'fencingToken' | 'ahead'> | EtcdQueue | NotFoundResult | undefined
  > {
    const { ownerToken, heldAt } = record
    const key = keyOf({ name, ownerToken })
    const gone = goneKeyOf(ownerToken)
    const all = keysOf(name)
    const range = byCreation(all)
    const nobodyNew = { ...all, of: OF.modified, is: IS.less, modRevision: seen.revision + 1 }
    const last = seen.places.at(-1)!
    // The key is derived from `name`, so a cached request of another lock fails the comparison.
    const behind =
      heldAt === undefined
        ? [
            created(key, 0),
            created(keyOf({ name, ownerToken: last.record.ownerToken }), last.fencingToken),
          ]
        : [nobodyNew]
    const answer = await this.#requests.ask({
      compare: [...behind, created(gone, 0)],
      success: [
        { put: { key, value: encode(record), lease: lease.id } },
        { range: { ...range, countOnly: true } },
      ],
      failure: [{ range }, { range: { key: gone } }],
    })
    if (!answer) return undefined
    const [first, second] = answer.outcomes
    if (answer.succeeded)
      return { fencingToken: answer.header!.revision, ahead: second!.range!.count - 1 }
    const [sign] = second!.range!.kvs
    return sign ? lostBy(sign) : this.#alive(first!.range!, answer.header!)
  }

  /** Change an entry, if it is as it was read. @param lease if it gets another one @returns `false`: read it again */
  async change(
    place: EtcdPlace,
    change: Partial<EntryRecord>,
    lease: EtcdLease,
    conditions: readonly Sent<'Compare'>[] = [],
  ): Promise<boolean> {
    const put = { key: place.key, value: encode({ ...place.record, ...change }), lease: lease.id }
    const answer = await this.#requests.ask({
      compare: [unchanged(place), ...conditions],
      success: [{ put }],
    })
    if (answer && !answer.succeeded) this.#leases.giveBack(lease)
    return answer?.succeeded ?? false
  }

  /** @returns whether it was there */
  async remove(key: Buffer): Promise<boolean> {
    return (
      (await this.#requests.ask({ success: [{ delete: { key } }] }))!.outcomes[0]!.delete!.deleted >
      0
    )
  }

  /** From now on, no join with this owner token takes a place. */
  async refuse(id: string): Promise<void> {
    await this.#requests.ask({ success: [await this.#sign(id, '')] })
  }

  /** What the owner of a lost entry is told. */
  async lost(id: string): Promise<NotFoundResult> {
    const { kvs } = await this.#client.call('Range', { key: goneKeyOf(id) })
    return lostBy(kvs[0])
  }

  async evict(name: string, fencingToken: number): Promise<boolean> {
    const { places } = await this.read(name)
    const place = places.find((each) => each.fencingToken === fencingToken)
    if (!place) return false
    const { key, record } = place
    // The owner finds the sign when it asks.
    const sign =
      record.retainedUntil === undefined
        ? [await this.#sign(record.ownerToken, FORCE_RELEASED)]
        : []
    const success = [{ delete: { key } }, ...sign]
    const answer = await this.#requests.ask({ compare: [unchanged(place)], success })
    return answer?.succeeded || this.evict(name, fencingToken)
  }

  async look(name: string, waiters: number = Infinity): Promise<QueueSnapshot | null> {
    const { places } = await this.read(name)
    if (places.length === 0) return null
    const holders = holdersOf(places).length
    const shown = places.slice(0, holders + waiters)
    const views = await Promise.all(shown.map((place, index) => this.#view(place, index < holders)))
    const more = places.length - shown.length
    return {
      ...{ name, capacity: places[0]!.record.capacity },
      ...{ holders: views.slice(0, holders), waiters: views.slice(holders) },
      ...(more > 0 ? { omittedWaiters: more } : {}),
    }
  }

  async #view(place: EtcdPlace, holds: boolean): Promise<RequestSnapshot> {
    const { weight, joinedAt, heldAt, retainedUntil, metadata } = place.record
    const now = this.#client.runtime.wallMs()
    return {
      fencingToken: place.fencingToken,
      weight,
      ageMs: Math.max(0, now - joinedAt),
      remainingMs:
        retainedUntil === undefined ? await this.#leases.leftMs(place) : retainedUntil - now,
      retained: retainedUntil !== undefined,
      // A waiter that becomes a holder writes `heldAt` with its next renewal, a moment later.
      ...(holds ? { heldMs: Math.max(0, now - (heldAt ?? now)) } : {}),
      ...(metadata === undefined ? {} : { metadata }),
    }
  }

  async #range(range: Sent<'RangeRequest'>): Promise<EtcdQueue> {
    const { outcomes, header } = (await this.#ranges.ask({ success: [{ range }] }))!
    return this.#alive(outcomes[0]!.range!, header!)
  }

  /** The entries that were read, without lingering ones whose time is over. These are deleted first. */
  async #alive(
    { kvs }: Message<'RangeResponse'>,
    { revision }: Message<'ResponseHeader'>,
  ): Promise<EtcdQueue> {
    const all = kvs.map(placeOf)
    const now = this.#client.runtime.wallMs()
    const over = all.filter(({ record }) => (record.retainedUntil ?? Infinity) <= now)
    await Promise.all(over.map(({ key }) => this.remove(key)))
    return { places: all.filter((place) => !over.includes(place)), revision }
  }

  /** The key that says that the entry with this owner token has left for good. */
  async #sign(id: string, why: string): Promise<{ readonly put: Sent<'PutRequest'> }> {
    const lease = await this.#leases.take(TOMBSTONE_TTL_MS)
    return { put: { key: goneKeyOf(id), value: Buffer.from(why), lease: lease.id } }
  }
}

function lostBy(sign: Message<'KeyValue'> | undefined): NotFoundResult {
  return sign?.value.toString() === FORCE_RELEASED
    ? { status: 'not-found', forceReleased: true }
    : { status: 'not-found' }
}

function byCreation(range: KeyRange): Sent<'RangeRequest'> {
  return { ...range, order: ORDER.ascending, by: BY.create }
}

/** Condition: the key was created at this revision; 0: it is not there. */
function created(key: Buffer, createRevision: number): Sent<'Compare'> {
  return { key, of: OF.create, is: IS.equal, createRevision }
}
