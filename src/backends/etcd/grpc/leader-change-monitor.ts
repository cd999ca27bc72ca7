/**
 * Fails the calls that a change of the Raft leader has dropped, so that the client sends them again.
 *
 * A member forwards each write to the leader. If that leader has died or is stepping down, the write
 * is lost, and the member reports a timeout only after 7 s. It answers other calls in the meantime,
 * and these replies carry the new Raft term. There may be no other calls, as in a process that has
 * just started, so the monitor probes a member that is silent.
 */

import { BackendError } from '../../../errors/errors.ts'
import type { Runtime } from '../../../runtime/runtime.ts'
import { isLeaderMissing } from './errors.ts'
import type { Message } from './rpc.ts'

/** How long the calls in flight may still take. Most of them have reached the new leader. */
const GRACE_MS = 250
/**
 * The same for calls that were sent in an unknown term, and are probably just slow. The resend may
 * be a command's last, so this outlasts a normal election.
 */
const UNKNOWN_TERM_GRACE_MS = 1750
const PROBE_INTERVAL_MS = 300

interface Response {
  readonly header?: Message<'ResponseHeader'> | undefined
}

type RejectCall = (error: unknown) => void

export class LeaderChangeMonitor {
  /**
   * The term in the latest reply, or 0 if it is unknown. It decreases if the cluster is restored
   * from a backup.
   */
  raftTerm = 0

  readonly #runtime: Runtime
  readonly #sendProbe: () => Promise<Response[]>
  /** One callback for each call in flight, oldest first. */
  readonly #inFlight = new Set<RejectCall>()
  /** True from the start of an interval until its probe, if any, has settled. */
  #isProbePending = false
  #hasReplyInInterval = false

  /** @param sendProbe - Makes a call that the member answers without asking the leader. */
  constructor(runtime: Runtime, sendProbe: () => Promise<Response[]>) {
    this.#runtime = runtime
    this.#sendProbe = sendProbe
  }

  /**
   * Returns the responses of a call that has just been sent.
   *
   * @throws BackendError `UNAVAILABLE` if the leader changes and no reply follows. The call may
   *   still be applied.
   */
  track<R extends Response>(call: Promise<R[]>): Promise<R[]> {
    if (!this.#isProbePending) this.#scheduleProbe()
    return new Promise((resolve, reject) => {
      this.#inFlight.add(reject)
      call.then(
        (responses) => {
          this.#hasReplyInInterval = true
          this.#recordTerm(responses[0]?.header?.raftTerm, reject)
          this.#inFlight.delete(reject)
          resolve(responses)
        },
        (error: unknown) => {
          this.#inFlight.delete(reject)
          reject(error)
        },
      )
    })
  }

  #scheduleProbe(): void {
    this.#isProbePending = true
    this.#hasReplyInInterval = false
    this.#runtime.after(PROBE_INTERVAL_MS, () => void this.#probeIfSilent())
  }

  async #probeIfSilent(): Promise<void> {
    try {
      if (this.#inFlight.size > 0 && !this.#hasReplyInInterval) await this.track(this.#sendProbe())
    } catch (error) {
      // A member that is cut off never learns the new term. Other errors reach the calls themselves.
      if (isLeaderMissing(error)) this.#failAfter(GRACE_MS, [...this.#inFlight])
    }
    this.#isProbePending = false
    if (this.#inFlight.size > 0) this.#scheduleProbe()
  }

  #recordTerm(raftTerm: number | undefined, answered: RejectCall): void {
    if (!raftTerm) return
    if (raftTerm > this.raftTerm) {
      const calls = [...this.#inFlight]
      const overtaken = calls.slice(0, calls.indexOf(answered))
      if (this.raftTerm > 0) this.#failAfter(GRACE_MS, calls)
      else this.#failAfter(UNKNOWN_TERM_GRACE_MS, overtaken)
    }
    this.raftTerm = raftTerm
  }

  #failAfter(graceMs: number, calls: readonly RejectCall[]): void {
    if (calls.length === 0) return
    this.#runtime.after(graceMs, () => {
      const error = new BackendError('UNAVAILABLE', 'etcd: no reply after a change of the leader')
      for (const reject of calls) reject(error)
      for (const call of calls) this.#inFlight.delete(call)
    })
  }
}
