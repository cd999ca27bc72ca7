/**
 * Counts what the faults of a schedule have done, because a planned fault may do nothing: its
 * message is never sent, or its queue is empty.
 *
 * To add a fault, list it in `SERVERS_BY_FAULT`. Call `world.effects.record` where it harms a
 * message, a request or a connection, which may be later than where it is injected.
 */

import type { FaultPlan, MessageFault, MessageKind, Plan, ServerPlan } from './plan.ts'

export type ServerName = ServerPlan['kind'] | 'cas'
type PlannedKind = Exclude<FaultPlan['kind'], 'message'> | MessageFault['effect']

const ALL = ['memory', 'cas', 'etcd', 'redis'] as const
/** The other servers send their wakeups on an ordered stream. */
const UNORDERED = ['memory', 'cas'] as const

/** The servers on which each kind of fault must have an effect, even if no generator plans it. */
const SERVERS_BY_FAULT = {
  // The process was waiting for a lock, or holding one.
  pause: ALL,
  sleep: ALL,
  jump: ALL,
  crash: ALL,
  close: ALL,
  signal: ALL,
  // Any fault that was timed by a message has had its effect.
  aimed: ALL,
  // The server has confirmed an operator's change, or the end of the request.
  'force-release': ALL,
  'request-release': ALL,
  'pause-job': ALL,
  'resume-job': ALL,
  'trigger-job': ALL,
  'remove-job': ALL,
  // A message was dropped, delayed or delivered again.
  partition: ALL,
  'lose-request': ALL,
  'lose-reply': ALL,
  'late-request': ALL,
  'late-reply': ALL,
  'slow-replies': ALL,
  'late-and-cut': ['etcd'],
  again: ALL,
  astray: UNORDERED,
  away: ['etcd'],
  slow: ['etcd'],
  freeze: ['etcd'],
  // The same effects, by the kind of message that a fault was aimed at.
  'acquire-message': ALL,
  'renew-message': ALL,
  'release-message': ALL,
  'read-message': ['etcd', 'redis'],
  'watch-message': ['etcd'],
  'wake-message': ['memory', 'cas', 'etcd'],
  // The same effects, from the rates of `Network`.
  'random-loss': ALL,
  'random-delay': ALL,
  'random-duplicate': [...UNORDERED, 'redis'],
  'random-wake-loss': UNORDERED,
  'random-wake-duplicate': UNORDERED,
  'random-wake-astray': UNORDERED,
  // A request was removed. On etcd, `forget` has triggered another fault.
  evict: ALL,
  'evict-again': ['memory'],
  forget: ['memory', 'etcd'],
  'stale-leader': ['etcd'],
  // The server had requests at the time.
  clock: ['memory', 'cas', 'redis'],
  election: ['etcd'],
  foreign: ['etcd', 'redis'],
  'racing-writer': ['etcd'],
  // A connection was closed. A restart of Redis has also lost a write.
  restart: ['etcd', 'redis'],
  reset: ['etcd', 'redis'],
  // A write or a keep-alive was not applied, or an event was forged.
  'batch-locked': ['cas'],
  'batch-rolled-back': ['cas'],
  'batch-interrupted': ['cas'],
  'dropped-proposal': ['etcd'],
  'canceled-keep-alive': ['etcd'],
  'false-delete': ['etcd'],
  // A WAIT has blocked, or timed out.
  'replica-stall': ['redis'],
  'wait-timeout': ['redis'],
  // The new primary lacked a write, a lease, or a script.
  failover: ['redis'],
  'lost-lease': ['redis'],
  noscript: ['redis'],
} as const satisfies Record<PlannedKind, unknown> & Record<string, readonly ServerName[]>

export type FaultKind = keyof typeof SERVERS_BY_FAULT | `${MessageKind}-message`

/** The number of effects by server and kind of fault, with keys such as `etcd partition`. */
export type EffectCounts = Record<string, number>

export class FaultEffects {
  /** Has a zero for each kind that was planned without an effect. */
  readonly counts: EffectCounts = {}
  readonly #server: ServerName

  constructor(plan: Plan) {
    this.#server = getServerName(plan)
    for (const kind of plan.faults.flatMap(listKinds)) this.counts[`${this.#server} ${kind}`] = 0
  }

  /** Counts one effect of a planned fault, or of a kind of fault. */
  record(cause: FaultPlan | FaultKind): void {
    for (const kind of typeof cause === 'string' ? [cause] : listKinds(cause)) {
      const key = `${this.#server} ${kind}`
      this.counts[key] = (this.counts[key] ?? 0) + 1
    }
  }
}

export function getServerName({ server }: Plan): ServerName {
  return server.kind === 'memory' && server.isDocumentStore ? 'cas' : server.kind
}

function listKinds(fault: FaultPlan): FaultKind[] {
  if (fault.kind === 'message') return [fault.effect, `${fault.op}-message`]
  const kind = fault.kind === 'close' && fault.isSignal ? 'signal' : fault.kind
  return fault.aim ? [kind, 'aimed'] : [kind]
}

/** Returns a zero for each fault that must have an effect in a scan of all models. */
export function createRequiredCounts(skippedServers: readonly string[] = []): EffectCounts {
  return Object.fromEntries(
    Object.entries(SERVERS_BY_FAULT).flatMap(([kind, servers]) =>
      servers
        .filter((server) => !skippedServers.includes(server))
        .map((server) => [`${server} ${kind}`, 0]),
    ),
  )
}

export function addEffects(total: EffectCounts, counts: EffectCounts): void {
  for (const [key, count] of Object.entries(counts)) total[key] = (total[key] ?? 0) + count
}

export function listIdleFaults(counts: EffectCounts): string[] {
  return Object.keys(counts).filter((key) => counts[key] === 0)
}
