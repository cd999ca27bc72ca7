/**
 * Sends scripts whose answers count only when enough replicas have the data.
 *
 * WAIT counts what was written on its own connection, and blocks that connection. So it follows the script on its own connection.
 * Calls that are pipelined together share one WAIT.
 * While it blocks, `Requests` gathers the next commands (`blocked`).
 *
 * Holders and waiters rely on their leases. Without the replicas, nobody knows whether a lease survives the loss of the server, so the
 * answer is an error. A refusal or a loss is true without them. A `leave` comes here if its entry lingers.
 *
 * If a server does not know the script yet, and a replica is away, this waits twice: WAIT follows the refusal as well.
 */
import { BackendError } from '../../errors.ts'
import type { Reconnecting } from '../shared/connection-manager.ts'
import type { OptionalCommand } from './compatibility.ts'
import type { Connection, Script } from './connection.ts'
import { redisError } from './errors.ts'
import type { Sender } from './batch.ts'
import { createPipeline } from './batch.ts'

export class Replicated implements Sender {
  readonly pipeline: Sender['pipeline']
  /** Set while an answer is outstanding. Resolves with the last one. */
  blocked: Promise<void> | undefined
  readonly #server: Reconnecting<Connection>
  readonly #waitCommand: OptionalCommand
  readonly #replicas: number
  readonly #timeoutMs: number
  /** The WAIT that is scheduled on a connection but not sent yet. */
  readonly #unsentWaits = new Map<Connection, Promise<unknown>>()

  /** @param server a connection that nothing else is sent on */
  constructor(
    server: Reconnecting<Connection>,
    waitCommand: OptionalCommand,
    replicas: number,
    timeoutMs: number,
  ) {
    this.#server = server
    this.pipeline = createPipeline(server)
    this.#waitCommand = waitCommand
    this.#replicas = replicas
    this.#timeoutMs = timeoutMs
  }

  run(script: Script, keys: readonly string[], args: readonly string[]): Promise<unknown> {
    return this.#waitCommand.use(() => this.#runAndWait(script, keys, args))
  }

  async #runAndWait(
    script: Script,
    keys: readonly string[],
    args: readonly string[],
  ): Promise<unknown> {
    let waited: Promise<unknown> | undefined
    const said = this.#server.use((connection) =>
      connection.run(script, keys, args, () => {
        waited = this.#scheduleWait(connection)
      }),
    )
    const over: Promise<void> = Promise.allSettled([this.blocked, said])
      .then(() => waited)
      .then(() => {
        if (this.blocked === over) this.blocked = undefined
      })
    this.blocked = over
    const answers = (await said) as unknown[]
    if (!answers.some(needsReplicas)) return answers
    const got = await waited
    if (got instanceof Error) throw got
    if (Number(got) >= this.#replicas) return answers
    return answers.map((answer) =>
      needsReplicas(answer) ? ['error', this.#tooFew(Number(got), answer)] : answer,
    )
  }

  /** Schedules a WAIT behind the scripts that the current tick sends on this connection. */
  #scheduleWait(connection: Connection): Promise<unknown> {
    const unsent = this.#unsentWaits.get(connection)
    if (unsent) return unsent
    const scheduled = Promise.resolve().then(() => {
      this.#unsentWaits.delete(connection)
      return this.#wait(connection)
    })
    this.#unsentWaits.set(connection, scheduled)
    return scheduled
  }

  /** Returns how many replicas have the data, or why that is not known. */
  #wait(connection: Connection): Promise<unknown> {
    return connection.everywhere('WAIT', String(this.#replicas), String(this.#timeoutMs)).then(
      ([count]) => count,
      (error: unknown) => redisError(error),
    )
  }

  #tooFew(count: number, answer: unknown): BackendError {
    const text = `only ${count} of ${this.#replicas} replicas have confirmed it within ${this.#timeoutMs} ms; check the replicas. After a failover, wait until the old primary has rejoined as one`
    // A `leave` that found nothing may be the second one, and only the first one knows whether there was something.
    return new BackendError(answer === 0 ? 'UNAVAILABLE' : 'NOT_REPLICATED', `redis: ${text}`)
  }
}

function needsReplicas(answer: unknown): boolean {
  return (
    typeof answer === 'number' ||
    (Array.isArray(answer) && (answer[0] === 'held' || answer[0] === 'waiting'))
  )
}
