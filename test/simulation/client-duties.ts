/**
 * Checks what a client does with its backend, as replies.ts checks what the backend answers. Each
 * of these bugs harms a caller only if further faults follow.
 *
 * - `late-deadline`: a lease ends within a confirmed TTL, counted from when its command was sent.
 * - `release-order`: no `tryAcquire` is sent while an earlier release of its lock is in flight.
 * - `release-retry`: a holder's failed release is sent again, unless its lease is about to end.
 * - `release-replay`: after a possible failover, recently confirmed releases are sent again.
 * - `dropped-command`: the backend settles each command. A timeout and a retry would hide a drop.
 */
import type { AcquireResult, Backend, Command } from '../../src/contract.ts'
import { getBackoffMs } from '../../src/util/backoff.ts'
import { getQueueName } from '../../src/util/command.ts'
import type { Disruption } from '../harness/history/disruptions.ts'
import { isDisrupted } from '../harness/history/disruptions.ts'
import type { CaseCounter } from '../harness/history/exemptions.ts'
import type { Event, History, Hold, Violation } from '../harness/history/history.ts'
import { evidence, groupBy, requestKey } from '../harness/history/history.ts'
import { getServerName } from './fault-effects.ts'
import { parseHoldLabel } from './observer.ts'
import type { Plan } from './plan.ts'
import { DRIFT } from './plan.ts'

const ROUNDING_MS = 5
/** The guaranteed 5 s, less the drift and the delay of the replay. */
const REPLAYED_AGE_MS = 4800
/** Twice the client's delay before a replay. */
const REPLAY_WITHIN_MS = 100
/** A process notices a system suspend within this time after it has resumed. */
const SUSPEND_NOTICE_MS = 1050

/** Times are on the history's clock. */
interface Call<C extends Command = Command> {
  readonly command: C
  readonly sentAt: number
  /** `Infinity` while the command is in flight. */
  settledAt: number
  /** `undefined` unless the command has succeeded. */
  result?: unknown
}

type ReleaseCall = Call<Command<'release'>>

/** Watches the backend of one process. */
export class ClientDutyChecker {
  readonly #process: string
  /** No command times out within this time. */
  readonly #patienceMs: number
  readonly #calls: Call[] = []
  readonly #failoverTimes: number[] = []
  #closedAt = Infinity

  constructor(process: string, requestTimeoutMs: number, backend: Backend, now: () => number) {
    this.#process = process
    this.#patienceMs = requestTimeoutMs / 2
    const execute = backend.execute.bind(backend)
    backend.execute = (commands) => {
      const results = execute(commands)
      for (const [index, command] of commands.entries()) {
        const call: Call = { command, sentAt: now(), settledAt: Infinity }
        const settle = (result?: unknown): Call => Object.assign(call, { result, settledAt: now() })
        this.#calls.push(call)
        results[index]!.then(settle, () => settle())
      }
      return results
    }
    const close = backend.close.bind(backend)
    backend.close = () => {
      this.#closedAt = now()
      return close()
    }
    const subscribe = backend.subscribe.bind(backend)
    backend.subscribe = (listener) =>
      subscribe((event) => {
        if (event.type === 'failover') this.#failoverTimes.push(now())
        listener(event)
      })
  }

  check(history: History, plan: Plan, cases: CaseCounter): Violation[] {
    const events = history.events.filter(({ process }) => process === this.#process)
    const suspends = (history.pauses.get(this.#process) ?? [])
      .filter(({ isSuspended }) => isSuspended)
      .map(({ at, until }) => ({ from: at, until: until + SUSPEND_NOTICE_MS }))
    const releases = groupBy(
      this.#calls.filter((call): call is ReleaseCall => call.command.op === 'release'),
      ({ command }) => `${command.ref.name} ${command.ref.ownerToken}`,
    )
    const copiesByHold = this.#matchHolds(history, [...releases.values()])
    const { hasLoad = false } = plan
    const isInterrupted = events.some(isInterruption)
    // A small batch also waits for the earlier batches of its own replay.
    const hasSmallBatches = plan.knobs?.some(({ file }) => file.endsWith('release-replayer.ts'))
    const offsetsMs = hasSmallBatches ? [0, REPLAY_WITHIN_MS] : [0]
    const failoverTimes = this.#failoverTimes.filter(
      (at) =>
        // Later, the client may have been closed.
        at < plan.faultsUntilMs &&
        !cases.skips('release-replay', {
          backpressure: hasLoad,
          // Only swarm plans always have room for a replay in the dispatcher's window.
          unobservable: plan.features === undefined,
          expiry: isInterrupted,
          outage: [...releases.values()].some((copies) =>
            offsetsMs.some((offsetMs) => mayDelayReplay(copies, at + offsetMs, this.#patienceMs)),
          ),
        }),
    )
    return [
      ...this.#checkSettled(history, plan, cases),
      ...this.#checkDeadlines(history, events, suspends, cases),
      ...this.#checkReleaseOrder(history, copiesByHold, suspends, cases),
      ...[...copiesByHold].flatMap(([hold, copies]) =>
        checkRetry(hold, copies, { isInterrupted, hasLoad, closedAt: this.#closedAt }, cases),
      ),
      ...[...copiesByHold].flatMap(([hold, copies]) =>
        failoverTimes.flatMap((at) => this.#checkReplay(hold, copies, at)),
      ),
    ]
  }

  #checkSettled({ crashes }: History, plan: Plan, cases: CaseCounter): Violation[] {
    const crash = crashes.has(this.#process)
    // A simulated link is no real backend, and never reports a message that it has lost in silence.
    const checkedFrom = getServerName(plan) === 'memory' ? plan.faultsUntilMs : 0
    return this.#calls.flatMap(({ command, sentAt, settledAt }) => {
      const unobservable = sentAt < checkedFrom
      if (cases.skips('dropped-command', { crash, unobservable }) || settledAt < Infinity) return []
      const text = `the ${command.op} that ${this.#process} sent at ${sentAt.toFixed(2)} never settled`
      return { checker: 'dropped-command', text, events: [] }
    })
  }

  /** Returns the copies of the release of each hold that its caller has ended in time. */
  #matchHolds({ holds }: History, releases: ReleaseCall[][]): Map<Hold, ReleaseCall[]> {
    const byRequest = groupBy(releases, ([first]) => {
      const { name, fencingToken = 0 } = first!.command.ref
      return requestKey({ name, fencingToken })
    })
    const copiesByHold = new Map<Hold, ReleaseCall[]>()
    for (const hold of holds.values()) {
      const { process, granted, released, lost } = hold
      if (process !== this.#process || !granted || granted.isDetached || !released || lost) continue
      // A data loss can repeat a fencing token.
      const [copies, other] = byRequest.get(requestKey(granted)) ?? []
      if (copies && !other && copies[0]!.sentAt >= released.at) copiesByHold.set(hold, copies)
    }
    return copiesByHold
  }

  #checkDeadlines(
    { holds }: History,
    events: readonly Event[],
    suspends: readonly Disruption[],
    cases: CaseCounter,
  ): Violation[] {
    const confirmations = this.#calls.flatMap(({ command, sentAt, settledAt, result }) => {
      const reply = result as AcquireResult | undefined
      if (reply?.status !== 'held') return []
      const key = requestKey({ name: getQueueName(command), fencingToken: reply.fencingToken })
      // The margin must cover a server whose clock is fast.
      return { key, settledAt, until: sentAt + reply.ttlMs / (1 + DRIFT) + ROUNDING_MS }
    })
    const byRequest = groupBy(confirmations, ({ key }) => key)
    return events.flatMap((event) => {
      if ((event.kind !== 'granted' && event.kind !== 'deadline') || event.until <= event.at)
        return []
      const { invoked, granted } = holds.get(event.hold) ?? {}
      if (!granted || granted.isDetached) return []
      const suspend = isDisrupted(suspends, invoked?.at ?? 0, event.at)
      if (cases.skips('late-deadline', { suspend })) return []
      const isCovered = byRequest
        .get(requestKey(granted))
        ?.some(({ settledAt, until }) => settledAt <= event.at && until >= event.until)
      if (isCovered) return []
      // If a data loss has repeated a fencing token, the history may confuse the two leases.
      const grants = [...holds.values()].flatMap((hold) => hold.granted ?? [])
      const unobservable =
        grants.filter((other) => requestKey(other) === requestKey(granted)).length > 1
      if (cases.excuses('late-deadline', { unobservable })) return []
      const text = `${event.hold} relies on its lease for longer than any reply has promised`
      return { checker: 'late-deadline', text, events: [event] }
    })
  }

  #checkReleaseOrder(
    { holds }: History,
    copiesByHold: Map<Hold, ReleaseCall[]>,
    suspends: readonly Disruption[],
    cases: CaseCounter,
  ): Violation[] {
    return this.#calls.flatMap(({ command, sentAt }) => {
      if (command.op !== 'acquire' || command.request.blocking) return []
      const suspend = isDisrupted(suspends, sentAt - this.#patienceMs, sentAt)
      if (cases.skips('release-order', { suspend })) return []
      const { name, metadata } = command.request
      return [...copiesByHold].flatMap(([hold, [release]]) => {
        if (release?.command.ref.name !== name || release.settledAt <= sentAt) return []
        if (sentAt > hold.released!.at + this.#patienceMs) return []
        const next = holds.get(parseHoldLabel(metadata) ?? '')
        if (!next?.invoked || next.invoked.at <= release.sentAt) return []
        const text = `${next.id} was sent while it could still overtake the release of ${hold.id}`
        return { checker: 'release-order', text, events: evidence(hold, next) }
      })
    })
  }

  #checkReplay(hold: Hold, copies: readonly ReleaseCall[], failoverAt: number): Violation[] {
    const { sentAt, settledAt, result } = copies.at(-1)!
    if (result === undefined || settledAt >= failoverAt) return []
    // The client may have given up on a slow reply, or on the reply to an immediate resend.
    if (settledAt - sentAt > this.#patienceMs || copies.at(-2)?.settledAt === sentAt) return []
    const dueForMs = Math.min(REPLAYED_AGE_MS, (1 - DRIFT) * (hold.granted!.lifetimeMs ?? 0))
    if (failoverAt + REPLAY_WITHIN_MS > hold.released!.at + dueForMs) return []
    const text = `the release of ${hold.id} was not replayed after the disconnect at ${failoverAt.toFixed(2)}`
    return [{ checker: 'release-replay', text, events: evidence(hold) }]
  }
}

interface RetryObstacles {
  readonly isInterrupted: boolean
  readonly hasLoad: boolean
  readonly closedAt: number
}

function checkRetry(
  hold: Hold,
  copies: readonly ReleaseCall[],
  { isInterrupted, hasLoad, closedAt }: RetryObstacles,
  cases: CaseCounter,
): Violation[] {
  const { settledAt } = copies.at(-1)!
  if (copies[0]!.result !== undefined) return []
  const retryAt = settledAt + getBackoffMs(copies.length) / (1 - DRIFT)
  const isConfirmed = copies.some(({ result }) => result !== undefined)
  const { until } = hold.deadlines.at(-1) ?? hold.granted!
  const isSkipped = cases.skips('release-retry', {
    expiry: !isConfirmed && (retryAt >= until || isInterrupted),
    close: !isConfirmed && closedAt <= retryAt,
    // A retry can time out in the client's queue, without ever being sent.
    backpressure: !isConfirmed && hasLoad,
  })
  if (isSkipped || isConfirmed) return []
  const text = `the release of ${hold.id} was not retried after its failure at ${settledAt.toFixed(2)}`
  return [{ checker: 'release-retry', text, events: evidence(hold) }]
}

/** Whether an event stops a process, or ages its releases by a jump of its clock. */
function isInterruption(event: Event): boolean {
  if (event.kind === 'fault') return /^(?:closes|wall clock)/.test(event.description)
  return event.kind === 'crash' || event.kind === 'pause'
}

/** Whether an earlier replay of this release is in flight at `at`, or may still be backing off. */
function mayDelayReplay(copies: readonly ReleaseCall[], at: number, patienceMs: number): boolean {
  const confirmedIndex = copies.findIndex(({ result }) => result !== undefined)
  const replays = confirmedIndex < 0 ? [] : copies.slice(confirmedIndex + 1)
  return replays.some(
    ({ sentAt, settledAt, result }) =>
      sentAt <= at && (result === undefined || settledAt >= Math.min(at, sentAt + patienceMs)),
  )
}
