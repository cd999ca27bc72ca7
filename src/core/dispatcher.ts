/**
 * Sends the commands of one event-loop tick to the backend as one batch.
 *
 * A firewall can drop an idle connection without causing an error. A command that gets no reply
 * within a fraction of its timeout, or whose connection breaks, is therefore resent once on a new
 * connection. It keeps its owner token, which makes the retry idempotent: with a new token, it
 * could be blocked by its own first attempt.
 */
import type { Backend, Command, CommandResult } from '../contract.ts'
import { BackendError } from '../errors.ts'
import { getQueueName } from '../util/command.ts'
import type { TimerHandle } from '../runtime/timer-queue.ts'
import type { StallAwareTimerQueue } from '../runtime/timeout-clock.ts'

/**
 * A batch of this length is sent at once, without waiting for the end of the turn. So the server can start while this process makes the
 * next commands. With 64 names, that is 1.6 times as fast.
 */
const BURST = 32
/** If this part of a command's time has passed without an answer, the connection is suspect. The rest is for the second try. */
const PART = 1 / 4
/** The same for a new connection, which takes several requests to open. Then there is no second try, but the error says why. */
const PART_OF_NEW = 0.9
/** Being silent for this long is normal for a busy server or a busy process. */
const SILENCE_MIN_MS = 250
/** For how many names the time of the last answer is remembered. */
const NAMES_MAX = 10_000

interface AskedCommand {
  readonly command: Command
  readonly withinMs: number
  readonly resolve: (outcome: never) => void
  readonly reject: (error: unknown) => void
}

export class Dispatcher {
  readonly #backend: Backend
  readonly #timeouts: StallAwareTimerQueue
  readonly #requestTimeoutMs: number
  #unsent: AskedCommand[] = []
  readonly #sendAll = (): void => {
    const unsent = this.#unsent
    this.#unsent = []
    if (unsent.length > 0) this.#send(unsent)
  }
  /** The commands whose callers have given up. They are not sent again. */
  readonly #forgotten = new WeakSet<Command>()
  /** The commands whose connection ended before an answer came. They are sent once more. */
  readonly #interrupted = new WeakSet<Command>()
  /** Counts the connections. */
  #connection = 0
  /** How long the last answer took; `Infinity` while a connection is new. */
  #tookMs = Infinity
  readonly #answeredAt = new Map<string, number>()

  constructor(backend: Backend, timeouts: StallAwareTimerQueue, requestTimeoutMs: number) {
    this.#backend = backend
    this.#timeouts = timeouts
    this.#requestTimeoutMs = requestTimeoutMs
  }

  /** Carry out one command. @param withinMs how long its caller waits for the outcome */
  send<C extends Command>(
    command: C,
    withinMs: number = this.#requestTimeoutMs,
  ): Promise<CommandResult<C>> {
    return new Promise((resolve, reject) => {
      this.#unsent.push({ command, withinMs, resolve, reject })
      // Not queueMicrotask: the fake timers of a test hold that back.
      if (this.#unsent.length === 1) void Promise.resolve().then(this.#sendAll)
      else if (this.#unsent.length === BURST) this.#sendAll()
    })
  }

  /** The caller of this join has given up, and leaves. From now on, it is not sent again, because it could come after the leave. */
  forget(join: Command<'acquire'>): void {
    this.#forgotten.add(join)
  }

  /** Whether the first request for this command may still arrive, whatever was answered to the second one. */
  mayArrive(command: Command): boolean {
    return this.#interrupted.has(command)
  }

  /** When a join or a renewal for `name` was last answered, by the clock of patience. */
  answeredAt(name: string): number {
    return this.#answeredAt.get(name) ?? -Infinity
  }

  /** Carry out a list now. */
  execute<C extends Command>(
    commands: readonly C[],
    withinMs: number,
  ): readonly Promise<CommandResult<C>>[] {
    const asked: AskedCommand[] = []
    const outcomes = commands.map(
      (command) =>
        new Promise<CommandResult<C>>((resolve, reject) =>
          asked.push({ command, withinMs, resolve, reject }),
        ),
    )
    this.#send(asked)
    return outcomes
  }

  #send(asked: readonly AskedCommand[]): void {
    const connection = this.#connection
    const sentAt = this.#timeouts.now()
    const limit =
      this.#backend.resetConnections &&
      this.#limit(sentAt, Math.min(...asked.map(({ withinMs }) => withinMs)))
    let open = asked.length
    const settle = (): void => {
      open -= 1
      if (open === 0) limit?.cancel()
    }
    for (const [index, outcome] of this.#execute(asked.map(({ command }) => command)).entries()) {
      const each = asked[index]!
      outcome.then(
        (answer) => {
          settle()
          const now = this.#timeouts.now()
          if (connection === this.#connection) this.#tookMs = now - sentAt
          if (each.command.op === 'acquire' || each.command.op === 'renew')
            this.#note(getQueueName(each.command), now)
          each.resolve(answer as never)
        },
        (error: unknown) => {
          settle()
          this.#failed(each, error, this.#timeouts.now() - sentAt)
        },
      )
    }
  }

  #note(name: string, answeredAt: number): void {
    if (this.#answeredAt.size === NAMES_MAX) this.#answeredAt.clear()
    this.#answeredAt.set(name, answeredAt)
  }

  #execute(commands: readonly Command[]): readonly Promise<unknown>[] {
    try {
      return this.#backend.execute(commands)
    } catch (error) {
      // A backend must not throw. If it does, the callers must be told, or they would wait forever.
      return commands.map(() => Promise.reject(error))
    }
  }

  /** If no answer comes, the connection is replaced. */
  #limit(sentAt: number, withinMs: number): TimerHandle {
    const connection = this.#connection
    const slowMs = Math.min(2 * this.#tookMs, this.#requestTimeoutMs * PART_OF_NEW)
    const silentMs = Math.max(withinMs * PART, slowMs, SILENCE_MIN_MS)
    const check = (): void => {
      if (connection !== this.#connection) return
      if (this.#backend.resetConnections!(silentMs)) {
        this.#connection += 1
        this.#tookMs = Infinity
      } else limit = this.#timeouts.scheduleAfter(SILENCE_MIN_MS, check)
    }
    let limit = this.#timeouts.scheduleAt(sentAt + silentMs, check)
    return { cancel: () => limit.cancel() }
  }

  #failed(
    { command, withinMs, resolve, reject }: AskedCommand,
    error: unknown,
    tookMs: number,
  ): void {
    const isLost =
      this.#backend.resetConnections &&
      (!(error instanceof BackendError) || error.code === 'UNAVAILABLE')
    const isFirst = !this.#interrupted.has(command)
    if (isLost) this.#interrupted.add(command)
    // After half of its time, there is none left for a second try.
    if (!isLost || !isFirst || tookMs > withinMs / 2 || this.#forgotten.has(command))
      return reject(error)
    // The first command may have removed the entry.
    this.send(command).then(
      (outcome) => (outcome === false ? reject(error) : resolve(outcome as never)),
      reject,
    )
  }
}
