/**
 * The leases of this process. Each entry has a lease of its own, so it ends exactly when etcd ends that lease.
 *
 * When an entry has left, and every request about it was answered, the next entry gets its lease. Otherwise the lease is revoked, so that
 * etcd refuses what still arrives.
 */
import type { ElapsedClock } from '../../runtime/lease-clock.ts'
import type { EtcdClient } from './client.ts'
import { EtcdError, GRPC } from './errors.ts'
import type { EtcdPlace } from './keys.ts'

/** A lease that has less than this share of its time is kept alive before it is used again. */
const FRESH = 0.9
/**
 * How many keep-alives share one call: one for each second of their leases, but no more than this. Etcd carries them out one after the other, and
 * each may have to go to a leader that is far away.
 */
const BEATS_MAX = 6

interface Beats {
  readonly requests: { readonly id: bigint }[]
  readonly answers: Promise<readonly { readonly ttl: number }[]>
}

export interface EtcdLease {
  readonly id: bigint
  /** The time that was asked for, in seconds. 0: another process has the lease. */
  readonly seconds: number
  /** How long it lasts without a keep-alive. Etcd may give more than was asked for. */
  readonly ms: number
  /** Etcd keeps the lease at least until then, by the elapsed clock. This counts from when the last answered request was sent. */
  until: number
}

/**
 * The result of a keep-alive. `unsupported`: the server is `etcd grpc-proxy`, and the caller has to
 * move its key to a new lease instead.
 *
 * The proxy cancels a keep-alive stream that the client has half-closed, whereas a member replies.
 * Keeping the stream open would be no fix, because the proxy does not forward the request. It runs
 * its own keep-alive loop, every 500 ms and without the client's token, and passes on that loop's
 * next reply. That reply may predate the request, so it does not tell when the lease expires.
 */
export type KeepAliveResult = 'renewed' | 'expired' | 'unsupported'

export class EtcdLeases {
  readonly #client: EtcdClient
  readonly #clock: ElapsedClock
  /** Leases without a key, by the time that was asked for. */
  readonly #idle = new Map<number, EtcdLease[]>()
  /** The keep-alives that are about to be sent, by the length of their leases. */
  readonly #beats = new Map<number, Beats>()

  constructor(client: EtcdClient, clock: ElapsedClock) {
    this.#client = client
    this.#clock = clock
  }

  /** A lease for a new key. @throws EtcdError */
  async take(ms: number): Promise<EtcdLease> {
    const idle = this.#idle.get(toSeconds(ms))
    for (let lease = idle?.pop(); lease; lease = idle?.pop()) {
      const leftMs = lease.until - this.#clock.now()
      if (leftMs >= FRESH * lease.ms) return lease
      const result = leftMs > 0 ? await this.beat(lease) : 'expired'
      if (result === 'renewed') return lease
      if (result === 'unsupported') break
    }
    return this.grant(ms)
  }

  /** Creates a lease. Unlike one from `take`, it has its full TTL left. */
  async grant(ms: number): Promise<EtcdLease> {
    const seconds = toSeconds(ms)
    const sentAt = this.#clock.now()
    const { id, ttl } = await this.#client.call('LeaseGrant', { ttl: seconds })
    return { id, seconds, ms: ttl * 1000, until: sentAt + ttl * 1000 }
  }

  /** Soon, somebody will `take` a lease of this length. */
  prepare(ms: number): void {
    this.take(ms).then(
      (lease) => this.giveBack(lease),
      () => {},
    )
  }

  /** The lease of an entry that another backend has put in, or whose join had no answer. */
  async of(place: EtcdPlace): Promise<EtcdLease> {
    const now = this.#clock.now()
    return {
      id: place.lease,
      seconds: 0,
      ms: place.record.keptMs,
      until: now + (await this.leftMs(place)),
    }
  }

  /** How long an entry is kept without renewal. Etcd tells this in whole seconds. */
  async leftMs({ lease, record }: EtcdPlace): Promise<number> {
    if (lease === 0n) return record.keptMs
    return Math.max(0, 1000 * (await this.#client.call('LeaseTimeToLive', { id: lease })).ttl)
  }

  /** No key has this lease, and no request on its way will give it to one. */
  giveBack(lease: EtcdLease): void {
    if (lease.seconds === 0) return
    const idle = this.#idle.get(lease.seconds) ?? []
    this.#idle.set(lease.seconds, idle)
    while (idle[0] && idle[0].until <= this.#clock.now()) idle.shift()
    idle.push(lease)
  }

  /** Delete the key of a lease, and refuse a key that arrives later. @returns whether the lease was there @throws EtcdError */
  async revoke({ id }: EtcdLease): Promise<boolean> {
    try {
      await this.#client.call('LeaseRevoke', { id })
      return true
    } catch (error) {
      if (error instanceof EtcdError && error.grpc === GRPC.notFound) return false
      throw error
    }
  }

  /** Keep a lease alive. @throws EtcdError `unavailable`: nobody knows whether it was kept alive */
  async beat(lease: EtcdLease): Promise<KeepAliveResult> {
    const sentAt = this.#clock.now()
    let beats = this.#beats.get(lease.ms)
    if (!beats || beats.requests.length >= Math.min(lease.ms / 1000, BEATS_MAX)) {
      const requests: Beats['requests'] = []
      const answers = Promise.resolve().then(() => {
        this.#beats.clear()
        return this.#client.callAll('LeaseKeepAlive', requests)
      })
      this.#beats.set(lease.ms, (beats = { requests, answers }))
    }
    const index = beats.requests.push({ id: lease.id }) - 1
    try {
      const { ttl } = (await beats.answers)[index]!
      if (ttl <= 0) return 'expired'
      lease.until = Math.max(lease.until, sentAt + ttl * 1000)
      return 'renewed'
    } catch (error) {
      if (error instanceof EtcdError && error.grpc === GRPC.canceled) return 'unsupported'
      throw error
    }
  }
}

function toSeconds(ms: number): number {
  return Math.max(1, Math.ceil(ms / 1000))
}
