/**
 * Sends commands to the server, as one call of the script (`queue.lua`) for each lock name. The
 * calls of one list are pipelined.
 *
 * A call never spans two names. Sharding proxies such as twemproxy and Envoy route a script by its
 * first key, so the second lock would be granted on the wrong shard. A client cannot rule such a
 * proxy out: it may forward `INFO`, and it may gain a shard while the connection is open.
 */
import type { Command } from '../../contract.ts'
import { nameOf, unknownCommand } from '../../util/command.ts'
import { micros } from '../engine/reply-decoder.ts'
import type { Clocks } from '../../runtime/runtime.ts'
import type { Reconnecting } from '../shared/connection-manager.ts'
import type { Connection, RunScript } from './connection.ts'
import { redisError } from './errors.ts'
import type { Naming } from './keys.ts'
import type { Scripts } from './script.ts'

/** One call has this many commands at most, because a server does nothing else while it runs a script. */
const COMMANDS_MAX = 500

/** Sends calls of the script over the current connection. */
export interface Sender {
  /** Set while the connection is blocked. Resolves when it no longer is. */
  readonly blocked?: Promise<void> | undefined
  readonly run: RunScript
  /** Calls `send`, and writes all scripts that it runs to the socket together. */
  pipeline(send: () => void): void
}

interface AwaitedCommand {
  readonly command: Command
  readonly resolve: (answer: unknown) => void
  readonly reject: (error: unknown) => void
}

export class Requests {
  readonly #client: Sender
  readonly #scripts: Scripts
  readonly #naming: Naming
  readonly #inbox: string
  readonly #clocks: Clocks
  /** The last text about the owner of an entry. A program nearly always sends the same. */
  #about: { readonly info: string | undefined; readonly text: string } | undefined
  /** Commands that are not sent yet, because the connection is blocked. */
  #pending: AwaitedCommand[] = []

  /** @param inbox the channel for hints about entries that join */
  constructor(client: Sender, scripts: Scripts, naming: Naming, inbox: string, clocks: Clocks) {
    this.#client = client
    this.#scripts = scripts
    this.#naming = naming
    this.#inbox = inbox
    this.#clocks = clocks
  }

  /** Returns a promise of what the script answers to each command. */
  ask(commands: readonly Command[]): Promise<unknown>[] {
    const answers = commands.map(
      (command) =>
        new Promise((resolve, reject) => this.#pending.push({ command, resolve, reject })),
    )
    this.#send()
    return answers
  }

  #send(): void {
    const { blocked } = this.#client
    if (blocked) return void blocked.then(() => this.#send())
    const pending = this.#pending
    this.#pending = []
    const only = pending.length === 1 ? pending[0] : undefined
    if (only) this.#call(nameOf(only.command), pending)
    else this.#client.pipeline(() => this.#callForEachName(pending))
  }

  #callForEachName(pending: readonly AwaitedCommand[]): void {
    for (const [name, group] of Map.groupBy(pending, ({ command }) => nameOf(command)))
      for (let first = 0; first < group.length; first += COMMANDS_MAX)
        this.#call(name, group.slice(first, first + COMMANDS_MAX))
  }

  /** What a command has to say, as the script reads it. The last words are left out if they say nothing. */
  #words(command: Command): readonly string[] {
    switch (command.op) {
      case 'acquire': {
        const {
          ownerToken,
          ttlMs,
          weight,
          capacity,
          waiterTtlMs,
          claimTimeoutMs = waiterTtlMs,
          blocking,
          metadata,
        } = command.request
        if (!this.#about || this.#about.info !== metadata)
          this.#about = {
            info: metadata,
            text: JSON.stringify({ info: metadata, inbox: this.#inbox }),
          }
        const words = [ownerToken, time(ttlMs), String(weight), String(capacity), this.#about.text]
        words.push(blocking ? time(waiterTtlMs) : '0', blocking ? time(claimTimeoutMs) : '0')
        return words
      }
      case 'renew':
        return [command.ref.ownerToken, time(command.ttlMs)]
      case 'release': {
        const { ref, retainMs, tombstone = false } = command
        return [
          ref.ownerToken,
          ...(retainMs > 0 || tombstone ? [time(retainMs)] : []),
          ...(tombstone ? ['1'] : []),
        ]
      }
      case 'forceRelease':
        return [String(command.fencingToken)]
      case 'inspect':
        return command.maxWaiters === undefined ? [] : [String(command.maxWaiters)]
      default:
        return unknownCommand(command)
    }
  }

  #call(name: string, batch: readonly AwaitedCommand[], script = this.#scripts.usual): void {
    const args = [time(this.#clocks.wallMs())]
    for (const { command } of batch) {
      const words = this.#words(command)
      args.push(String(words.length + 1), command.op, ...words)
    }
    this.#client.run(script, this.#naming.of(name), args).then(
      (answers) => {
        for (const [index, { resolve, reject }] of batch.entries()) {
          const answer = (answers as readonly unknown[])[index]
          if (isFailed(answer)) reject(redisError(answer[1]))
          else resolve(answer)
        }
      },
      (cause: unknown) => {
        const error = redisError(cause)
        // If the memory is full, nothing was carried out, and the server can still renew and release.
        const isFull = error.code === 'STORE_FULL' && script === this.#scripts.usual
        const again = isFull ? batch.filter(({ command }) => command.op !== 'acquire') : []
        for (const each of batch) if (!again.includes(each)) each.reject(error)
        if (again.length > 0) this.#call(name, again, this.#scripts.whenFull)
      },
    )
  }
}

function time(ms: number): string {
  return String(micros(ms))
}

/** Whether one command of a list has failed. */
function isFailed(answer: unknown): answer is readonly ['error', unknown] {
  return Array.isArray(answer) && answer[0] === 'error'
}

/** Returns the `pipeline` method of a sender that uses the connections of `server`. */
export function createPipeline(server: Reconnecting<Connection>): Sender['pipeline'] {
  return (send) => (server.opened?.pipeline ? server.opened.pipeline(send) : send())
}
