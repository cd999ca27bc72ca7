/**
 * A simulated etcd cluster, used instead of a single server. Members reply while there is a leader,
 * leases expire on the leader's clock, and watches deliver changes. The leader may change, or pause
 * and resume.
 *
 * The real backend and its client use it over simulated connections (`connection.ts`). Consensus is
 * assumed: each call is applied at most once, atomically, and is visible to every member. A write
 * for a leader that is gone is dropped. The observer records the keys.
 */
import type { EtcdConnectionFactory } from '../../../src/backends/etcd/connection.ts'
import { GRPC_STATUS } from '../../../src/backends/etcd/errors.ts'
import { KeyLayout } from '../../../src/backends/etcd/keys.ts'
import type { StoredRequest } from '../../../src/backends/etcd/records.ts'
import { isForeign, parseStoredRequest, selectHolders } from '../../../src/backends/etcd/records.ts'
import type { Message, MessageInit } from '../../../src/backends/etcd/rpc.ts'
import { EVENT_TYPE } from '../../../src/backends/etcd/rpc.ts'
import type { Timer } from '../../../src/runtime/runtime.ts'
import type { SimulatedRuntime } from '../../../src/testing/simulated.ts'
import type { Recorder, Violation } from '../../../harness/history/history.ts'
import type { Look, Seen } from '../observer.ts'
import { Observer, labelOf } from '../observer.ts'
import type { Library } from '../library.ts'
import type { EtcdFault, SiteFault } from '../plan.ts'
import type { Random } from '../random.ts'
import type { Caller, Excuse, Site, Ways } from '../site.ts'
import { Subscriptions } from '../site.ts'
import type { Inbox, World } from '../wire.ts'
import { Wire } from '../wire.ts'
import type { MemberSide } from './connection.ts'
import { SimulatedConnection } from './connection.ts'
import { ForeignClients } from './foreign-clients.ts'
import type { Change, KeyRange } from './keys.ts'
import { Keys, Refusal, within } from './keys.ts'
import { LeaseOwnershipChecker } from './lease-ownership.ts'
import { Leases } from './leases.ts'
import { Member } from './member.ts'
import type { EtcdPlan } from './plan.ts'

/** The maximum delay between committing a change and a member notifying its watches. */
const APPLIED_MS = 3
/**
 * How long a resumed leader still acts as the leader. It then revokes the leases that it considers
 * expired.
 */
const BELIEVES_MS = [1, 30] as const
/** How long a member waits for a proposal before it reports a timeout. */
const PROPOSAL_TIMEOUT_MS = 7000
/** How long a writer that races with readers stays in the queue. */
const RACING_WRITER_MS = 50

/** The reply to a call, or the member's error. */
export interface Served {
  readonly answer?: unknown
  readonly error?: Refusal
}

interface Watcher {
  readonly side: MemberSide
  readonly member: Member
  readonly id: number
  readonly range: KeyRange
  readonly isIn: (key: string) => boolean
  readonly end: () => void
}

interface KnownEntry {
  readonly place: StoredRequest
  readonly seen: Seen
  readonly madeAt: number
}

const NO_BYTES = Buffer.alloc(0)
const LAYOUT = new KeyLayout()

export class Cluster implements Site {
  readonly subscriptions: Subscriptions = new Subscriptions()
  readonly excuses: Excuse[] = []
  readonly fencingTokensUntil: number = Infinity

  readonly #plan: EtcdPlan
  readonly #library: Library
  readonly #world: World
  readonly #recorder: Recorder
  readonly #random: Random
  readonly #observer: Observer
  readonly #members: readonly Member[]
  readonly #leases: Leases
  readonly #leaseOwnership = new LeaseOwnershipChecker()
  readonly #keys: Keys
  readonly #foreignClients: ForeignClients
  readonly #watchers = new Set<Watcher>()
  /** Streams that end when their member has had no leader for a while. */
  readonly #streams = new Map<MemberSide, Member>()
  /** How many watches each stream has created. A proxy uses this as the next ID. */
  readonly #watchCounts = new WeakMap<MemberSide, number>()
  /** The request that each key represents. A modified key maps to a new one. */
  readonly #entries = new WeakMap<Message<'KeyValue'>, KnownEntry>()
  readonly #inboxes = new Map<string, Inbox>()
  #leader: Member | undefined
  /** Whether the members have noticed that there is no leader. They then refuse calls. */
  #isLeaderMissed = false
  /** Whether a leader fault is in progress. Other leader faults are skipped until it ends. */
  #inTrouble = false
  #led!: () => void
  #untilLed: Promise<void> = new Promise((resolve) => (this.#led = resolve))
  /** While set, deleted requests are recorded as data loss. */
  #forgets = false
  #expiryAt = Infinity
  #expiry: Timer | undefined
  #faultsUsed = 0

  constructor(
    plan: EtcdPlan,
    library: Library,
    clocks: readonly SimulatedRuntime[],
    random: Random,
    world: World,
    recorder: Recorder,
  ) {
    this.#plan = plan
    this.#library = library
    this.#world = world
    this.#recorder = recorder
    this.#random = random
    this.#observer = new Observer('cluster', recorder)
    const behind = (): void => void world.wires.after(0, () => this.#strikeNext())
    this.#members = plan.members.map(
      ({ drift }, index) => new Member(index + 1, drift, clocks[index]!, behind),
    )
    this.#leases = new Leases(plan.electionMs)
    this.#keys = new Keys(
      (id) => this.#leases.has(id),
      (change) => this.#changed(change),
    )
    this.#foreignClients = new ForeignClients(this.#keys, recorder)
    this.#leader = this.#members[0]
  }

  get violations(): readonly Violation[] {
    return this.#leaseOwnership.violations
  }

  connect({ inbox, runtime, random, faults }: Caller): Ways {
    const { silenceMs } = this.#plan
    this.#inboxes.set(inbox.process, inbox)
    const wires = this.#members.map((_, index) => {
      const own = faults.filter(({ node }) => node === undefined || node === index)
      return new Wire(inbox, this.#world, random(3, index), own, { silenceMs })
    })
    // The host of each member's endpoint serves as its IP address.
    const ips = this.#members.map(({ endpoint }) => new URL(endpoint).hostname)
    const open: EtcdConnectionFactory = (_url, _tls, lost, closing, ip) => {
      const index = ips.indexOf(ip!)
      const [member, { EtcdError }] = [this.#members[index]!, this.#library]
      return SimulatedConnection.open(
        this,
        member,
        EtcdError,
        wires[index]!,
        runtime,
        lost,
        closing,
      )
    }
    // Some processes know all members by one name, whose records the DNS server rotates.
    const dns = random(5)
    const isByName = dns.chance(0.25)
    const resolveHost = async (host: string): Promise<string[]> => {
      const start = dns.whole(0, ips.length - 1)
      return isByName ? [...ips.slice(start), ...ips.slice(0, start)] : [host]
    }
    const endpoints = isByName ? ['http://etcd'] : this.#members.map(({ endpoint }) => endpoint)
    const client = new this.#library.EtcdClient(
      { endpoints },
      { runtime, connectionFactory: open, resolveHost },
    )
    return { backend: new this.#library.EtcdBackend(client), wires }
  }

  strike(fault: SiteFault): void {
    switch (fault.kind) {
      case 'evict':
        return this.#evict(`lock:${fault.name}`, fault.atMs % 2 < 1 ? 0 : 1)
      case 'away': {
        const member = this.#members[fault.node % this.#members.length]!
        if (member.away || member.frozen) return
        if (member === this.#leader && !fault.silent)
          return this.#elect({
            kind: 'election',
            atMs: fault.atMs,
            gapMs: this.#plan.electionMs,
            downMs: fault.forMs,
          })
        this.#note(
          member.label,
          `away, ${fault.silent ? 'in silence' : 'with an error'}, for ${fault.forMs}`,
        )
        if (fault.silent) member.away = 'in silence'
        else member.die()
        return this.#later(fault.forMs, () => (member.away = undefined))
      }
      case 'slow': {
        const member = this.#members[fault.node % this.#members.length]!
        this.#note(member.label, `slow by ${fault.byMs} for ${fault.forMs}`)
        member.slowMs = fault.byMs
        return this.#later(fault.forMs, () => (member.slowMs = 0))
      }
      case 'foreign':
        return this.#foreignClients.join(`lock:${fault.name}`, (leave) =>
          this.#later(fault.forMs, leave),
        )
      case 'election':
        return this.#elect(fault)
      case 'freeze':
        return this.#freeze(fault)
      case 'restart':
        return this.#restart(fault)
      case 'reset':
        this.#note('network', 'resets all connections')
        for (const member of this.#members)
          for (const connection of member.connections) connection.reset()
        return
      default:
        return
    }
  }

  /**
   * Executes a call as soon as there is a leader.
   *
   * @param isProposal - Whether the call goes through the Raft log. A change of leader drops it.
   */
  async serve(member: Member, path: string, message: object, isProposal: boolean): Promise<Served> {
    await new Promise<void>((resolve) => member.run(resolve))
    if (this.#isLeaderMissed)
      return { error: new Refusal(GRPC_STATUS.unavailable, 'etcdserver: no leader') }
    const { raftTerm } = this.#keys
    while (!this.#leader || this.#leader.frozen) await this.#untilLed
    const leader = this.#leader
    if (isProposal && raftTerm !== this.#keys.raftTerm) {
      this.#note(member.label, 'drops a proposal')
      await new Promise<void>((resolve) => this.#wait(PROPOSAL_TIMEOUT_MS, resolve))
      return { error: new Refusal(GRPC_STATUS.unavailable, 'etcdserver: request timed out') }
    }
    try {
      return { answer: this.#carryOut(leader, path, message) }
    } catch (error) {
      if (error instanceof Refusal) return { error }
      throw error
    }
  }

  /** Registers a new stream. A member without a leader ends it. */
  opened(side: MemberSide, member: Member): void {
    this.#streams.set(side, member)
    if (!this.#leader) this.#endStream(side)
  }

  closed(side: MemberSide): void {
    this.#streams.delete(side)
    for (const watcher of this.#watchers) if (watcher.side === side) this.#unwatch(watcher)
  }

  watch(
    side: MemberSide,
    member: Member,
    { createRequest: create, cancelRequest: cancel }: MessageInit<'WatchRequest'>,
  ): void {
    member.run(() => {
      if (cancel) {
        for (const each of this.#watchers)
          if (each.side === side && each.id === cancel.watchId) this.#unwatch(each)
      } else if (create && this.#streams.has(side)) {
        const { key = NO_BYTES, rangeEnd = NO_BYTES, watchId = 0 } = create
        const range = { key, rangeEnd }
        const end = this.subscriptions.counted(side.process, () => {})
        const count = this.#watchCounts.get(side) ?? 0
        this.#watchCounts.set(side, count + 1)
        const id = this.#plan.isProxied ? count : watchId
        const watcher: Watcher = { side, member, id, range, isIn: within(range), end }
        this.#watchers.add(watcher)
        this.#tell(watcher, { created: true })
      }
    })
  }

  async entries(): Promise<number> {
    return this.#keys.size + this.#leases.size
  }

  // Requests to members

  /** @throws Refusal */
  #carryOut(leader: Member, path: string, message: object): object {
    switch (path) {
      case 'Txn':
        return this.#keys.transact(message)
      case 'DeleteRange':
        return { deleted: this.#keys.delete(message), header: this.#header() }
      case 'Range':
        return { ...this.#keys.range(message), header: this.#header() }
      case 'LeaseGrant': {
        const granted = this.#leases.grant(
          (message as MessageInit<'LeaseGrantRequest'>).ttl ?? 0,
          leader,
        )
        this.#watchExpiry()
        return { ...granted, error: '', header: this.#header() }
      }
      case 'LeaseKeepAlive': {
        if (this.#plan.isProxied) throw new Refusal(GRPC_STATUS.canceled, 'context canceled')
        const { id = 0n } = message as MessageInit<'LeaseKeepAliveRequest'>
        const ttl = this.#leases.renew(id, leader)
        // The lease has expired, but has not been removed yet.
        if (ttl === 0) this.#revoke(id)
        return { id, ttl, header: this.#header() }
      }
      case 'LeaseRevoke': {
        const { id = 0n } = message as MessageInit<'LeaseKeepAliveRequest'>
        this.#leaseOwnership.recordRevocation(id)
        if (!this.#revoke(id))
          throw new Refusal(GRPC_STATUS.notFound, 'etcdserver: requested lease not found')
        return { header: this.#header() }
      }
      case 'LeaseTimeToLive': {
        const { id = 0n } = message as MessageInit<'LeaseKeepAliveRequest'>
        return { id, ttl: this.#leases.secondsLeft(id, leader), header: this.#header() }
      }
      default:
        throw new Error(`the model knows no method ${path}`)
    }
  }

  #header(): Message<'ResponseHeader'> {
    return this.#keys.header()
  }

  #changed({ revision, events }: Change): void {
    for (const watcher of this.#watchers) {
      if (watcher.side.dead) this.#unwatch(watcher)
      else this.#tellOf(watcher, { revision, events })
    }
    if (!this.#forgets)
      for (const name of this.#namesOf(events.map(({ kv }) => kv!))) this.#look(name)
    this.#foreignClients.recordGrants()
    for (const { type, kv } of events) {
      if (type !== EVENT_TYPE.put) continue
      this.#leaseOwnership.recordPut(kv!, this.#keys)
      this.#raceWithReader(kv!)
    }
  }

  /** Puts a writer between the concurrent transactions of a group of readers. */
  #raceWithReader({ key, version }: Message<'KeyValue'>): void {
    const { racingWriterRate } = this.#plan
    const isNewReader = version === 1 && key.includes('/holdfast-read-')
    if (!isNewReader || !racingWriterRate || !this.#random.chance(racingWriterRate)) return
    this.#wait(0, () =>
      this.#foreignClients.join(LAYOUT.parseName(key)!, (leave) =>
        this.#wait(RACING_WRITER_MS, leave),
      ),
    )
  }

  /** Sends the events in the range of the watch, in one message. */
  #tellOf(watcher: Watcher, { revision, events }: Change): void {
    const own = events.filter(({ kv }) => watcher.isIn(kv!.key.toString('latin1')))
    if (own.length === 0) return
    const forged = this.#forgeDeletes(watcher, revision)
    if (forged.length > 0) this.#world.wakeups.excuse(watcher.side.process, Infinity)
    this.#tell(watcher, { events: [...own, ...forged] })
  }

  /**
   * Sometimes returns a deletion event for a key that still exists, to corrupt a client's cache.
   */
  #forgeDeletes({ range }: Watcher, modRevision: number): Message<'Event'>[] {
    const { falseDeleteRate } = this.#plan
    if (!falseDeleteRate || !this.#random.chance(falseDeleteRate)) return []
    const kvs = this.#keys.in(range)
    return kvs.length === 0
      ? []
      : [{ type: EVENT_TYPE.delete, kv: { ...this.#random.pick(kvs), modRevision } }]
  }

  /** Sends a watch the changes that its member has applied, in order. */
  #tell({ side, member, id }: Watcher, said: Partial<Message<'WatchResponse'>>): void {
    const response: Message<'WatchResponse'> = {
      header: this.#header(),
      watchId: id,
      created: false,
      canceled: false,
      compactRevision: 0,
      cancelReason: '',
      events: [],
      ...said,
    }
    const now = this.#world.now()
    member.appliedAt = Math.max(member.appliedAt, now + this.#random.between(0, APPLIED_MS))
    const op = response.events.length > 0 ? 'wake' : 'watch'
    this.#world.trace?.(
      `${side.process}: ${member.label} has news for watch ${id}: ${response.created ? 'it stands' : response.canceled ? 'it is over' : `revision ${response.events.at(-1)?.kv?.modRevision}`}`,
    )
    this.#wait(member.appliedAt - now, () => member.run(() => side.tell(response, op)))
  }

  #unwatch(watcher: Watcher): void {
    if (this.#watchers.delete(watcher)) watcher.end()
  }

  // Leases

  #revoke(id: bigint): boolean {
    if (!this.#leases.remove(id)) return false
    if (this.#leases.size === 0) this.#watchNoExpiry()
    this.#keys.deleteOf(id)
    return true
  }

  /** Revokes an unexpired lease. Its holders assume that they hold until they are notified. */
  #revokeEarly(id: bigint): void {
    const names = this.#namesOf(this.#keys.of(id))
    const now = this.#world.now()
    this.#forgets = true
    this.#revoke(id)
    this.#forgets = false
    if (names.length > 0) this.excuses.push({ at: now, until: now })
    for (const name of names)
      for (const seen of this.#observer.forgot(name, now, this.#lookOf(name)))
        this.#observer.left(name, seen)
  }

  /** Schedules the leader's periodic check for expired leases. */
  #watchExpiry(): void {
    const leader = this.#leader
    if (!leader || leader.frozen || this.#leases.size === 0) return
    const now = this.#world.now()
    const { checkEveryMs } = this.#plan
    const inMs = Math.max(0, (this.#leases.firstEnd() - leader.now()) / leader.rate)
    const at = Math.ceil((now + inMs) / checkEveryMs) * checkEveryMs
    if (at >= this.#expiryAt) return
    this.#expiry?.cancel()
    this.#expiryAt = at
    this.#expiry = this.#world.wires.after(at - now, () => {
      this.#expiryAt = Infinity
      if (!this.#leader || this.#leader.frozen) return
      for (const id of this.#leases.over(this.#leader)) this.#revoke(id)
      this.#watchExpiry()
    })
  }

  #watchNoExpiry(): void {
    this.#expiry?.cancel()
    this.#expiryAt = Infinity
  }

  // Leaders

  #lead(member: Member): void {
    this.#note(member.label, 'leads')
    this.#leader = member
    this.#isLeaderMissed = false
    this.#keys.raftTerm += 1
    this.#leases.promote(member)
    this.#resume()
  }

  /** Resumes the calls that were waiting for a leader. */
  #resume(): void {
    const led = this.#led
    this.#untilLed = new Promise((resolve) => (this.#led = resolve))
    led()
    this.#watchNoExpiry()
    this.#watchExpiry()
  }

  #elect({ gapMs, downMs }: Extract<EtcdFault, { kind: 'election' }>): void {
    const old = this.#leader
    if (this.#inTrouble || !old || old.frozen || old.away) return
    this.#inTrouble = true
    this.#note(old.label, downMs > 0 ? `dies for ${downMs}` : 'steps down')
    this.#depose()
    if (downMs > 0) {
      old.die()
      this.#later(downMs, () => (old.away = undefined))
    }
    this.#later(gapMs, () => this.#leadNext(old))
  }

  #freeze({ forMs }: Extract<EtcdFault, { kind: 'freeze' }>): void {
    const old = this.#leader
    if (this.#inTrouble || !old || old.frozen || old.away) return
    this.#inTrouble = true
    this.#note(old.label, `stands still for ${forMs}`)
    const remembered = this.#leases.remembered(old)
    old.freeze()
    this.#later(this.#plan.electionMs * this.#random.between(1, 2), () => {
      if (old.frozen) this.#leadNext(old)
    })
    this.#later(forMs, () => {
      this.#note(old.label, 'goes on')
      this.#inTrouble = false
      old.thaw()
      if (this.#leader === old) return this.#resume()
      // The old leader is briefly unaware that it was replaced. The new leader applies whatever it
      // proposes in that window.
      this.#wait(this.#random.between(...BELIEVES_MS), () => {
        for (const id of remembered()) if (this.#leases.has(id)) this.#revokeEarly(id)
      })
    })
  }

  #restart({ downMs }: Extract<EtcdFault, { kind: 'restart' }>): void {
    if (this.#inTrouble || this.#members.some(({ away }) => away)) return
    this.#inTrouble = true
    this.#note('all members', `die for ${downMs}`)
    this.#depose()
    for (const member of this.#members) member.die()
    this.#later(downMs, () => {
      for (const member of this.#members) member.away = undefined
      this.#later(this.#plan.electionMs, () => this.#leadNext(undefined))
    })
  }

  /**
   * Leaves the cluster without a leader. After a delay, members end the streams that require one.
   */
  #depose(): void {
    this.#leader = undefined
    this.#wait(this.#plan.electionMs, () => {
      if (this.#leader) return
      this.#isLeaderMissed = true
      for (const side of this.#streams.keys()) this.#endStream(side)
    })
  }

  #leadNext(old: Member | undefined): void {
    const able = this.#members.filter((member) => member.away !== 'with an error' && !member.frozen)
    const next = able.find((member) => member !== old) ?? able[0]
    if (!next) return this.#wait(this.#plan.electionMs, () => this.#leadNext(old))
    if (!old?.frozen) this.#inTrouble = false
    this.#lead(next)
  }

  #endStream(side: MemberSide): void {
    const member = this.#streams.get(side)!
    member.run(() => side.end())
  }

  /** Injects the next of the plan's message-triggered faults. */
  #strikeNext(): void {
    const { behind } = this.#plan
    const fault = behind[this.#faultsUsed % behind.length]
    this.#faultsUsed += 1
    if (!fault || this.#world.healed()) return
    this.#world.wakeups.recordFault(fault)
    this.strike(fault)
  }

  #evict(name: string, nth: number): void {
    this.#note('operator', `evict from ${name}`)
    const seen = this.#observer.entries(name)[nth]
    const kv =
      seen &&
      this.#keys
        .in(LAYOUT.getQueueRange(name))
        .find(({ createRevision }) => createRevision === seen.fencingToken)
    if (!kv || !this.#leader || isForeign(this.#entryOf(kv).place)) return
    this.#observer.evicted(name, seen)
    this.#keys.delete(kv)
  }

  // The observer

  #look(name: string): void {
    this.#observer.look(name, this.#lookOf(name))
  }

  #lookOf(name: string): Look | undefined {
    const entries = this.#keys.in(LAYOUT.getQueueRange(name)).map((kv) => this.#entryOf(kv))
    entries.sort((a, b) => a.place.fencingToken - b.place.fencingToken)
    const requests = entries.map(({ place }) => place)
    const [first] = requests
    if (!first) return undefined
    const count = selectHolders(requests).length
    const seen = entries.map((entry) => entry.seen)
    return {
      capacity: first.record.capacity,
      holders: seen.slice(0, count),
      waiters: seen.slice(count),
    }
  }

  #entryOf(kv: Message<'KeyValue'>): KnownEntry {
    let entry = this.#entries.get(kv)
    if (!entry) {
      const name = LAYOUT.parseName(kv.key)!
      const place = parseStoredRequest(kv, name, LAYOUT.getQueueRange(name))
      const { weight, retainedUntil: until, leaseTtlMs, metadata } = place.record
      const lingersUntil = until === undefined ? undefined : this.#world.now() + leaseTtlMs
      entry = {
        place,
        madeAt: this.#world.now(),
        seen: { fencingToken: place.fencingToken, weight, hold: labelOf(metadata), lingersUntil },
      }
      this.#entries.set(kv, entry)
    }
    return entry
  }

  #namesOf(kvs: readonly Message<'KeyValue'>[]): string[] {
    return [...new Set(kvs.flatMap(({ key }) => LAYOUT.parseName(key) ?? []))]
  }

  /** Calls `what` after `ms`, or when all faults have ended. */
  #later(ms: number, what: () => void): void {
    const now = this.#world.now()
    this.#wait(Math.max(0, Math.min(ms, this.#world.faultsUntilMs - now)), what)
  }

  #wait(ms: number, what: () => void): void {
    this.#world.wires.after(ms, what)
  }

  #note(who: string, description: string): void {
    this.#recorder.record(who, { kind: 'fault', description })
  }
}
