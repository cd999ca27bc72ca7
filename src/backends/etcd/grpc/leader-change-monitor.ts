/**
 * Fails the calls that a change of the Raft leader has dropped, so that the client sends them again.
 *
 * A member forwards each write to the leader. If that leader has died or is stepping down, the write
 * is lost, and the member reports a timeout only after 7 s. It answers other calls in the meantime,
 * so the connection is never reset for silence. These replies carry the new Raft term.
 */
import { BackendError } from '../../../errors.ts'
import type { Runtime } from '../../../runtime/runtime.ts'
import type { Message } from './rpc.ts'

/** How long the calls in flight may still take. Most of them have reached the new leader. */
const GRACE_MS = 250

export class LeaderChangeMonitor {
  readonly #runtime: Runtime
  /** One callback for each call in flight, which rejects it. */
  readonly #inFlight = new Set<(error: unknown) => void>()
  /** The term in the latest reply. It decreases if the cluster is restored from a backup. */
  #raftTerm = Infinity

  constructor(runtime: Runtime) {
    this.#runtime = runtime
  }

  /**
   * Returns the responses of a call that has just been sent.
   *
   * @throws BackendError `UNAVAILABLE` if the leader changes and no reply follows. The call may
   *   still be applied.
   */
  track<R extends { readonly header?: Message<'ResponseHeader'> | undefined }>(
    call: Promise<R[]>,
  ): Promise<R[]> {
    return new Promise((resolve, reject) => {
      this.#inFlight.add(reject)
      call.then(
        (responses) => {
          this.#inFlight.delete(reject)
          this.#recordTerm(responses[0]?.header?.raftTerm)
          resolve(responses)
        },
        (error: unknown) => {
          this.#inFlight.delete(reject)
          reject(error)
        },
      )
    })
  }

  #recordTerm(raftTerm: number | undefined): void {
    if (!raftTerm) return
    if (raftTerm > this.#raftTerm) this.#failAfterGrace([...this.#inFlight])
    this.#raftTerm = raftTerm
  }

  #failAfterGrace(calls: readonly ((error: unknown) => void)[]): void {
    this.#runtime.after(GRACE_MS, () => {
      const error = new BackendError('UNAVAILABLE', 'etcd: no reply after a change of the leader')
      for (const reject of calls) reject(error)
    })
  }
}
