/**
 * Sends commands to the functions in the database (`schema.ts`), one call at a time. Commands that come meanwhile are sent with the next call. So a
 * busy name cannot use up a pool, and many commands share one flush to the disk.
 */
import type { Command, Op } from '../../contract.ts'
import { nameOf, unknownCommand } from '../../util/command.ts'
import { micros } from '../engine/reply-decoder.ts'
import type { Clocks } from '../../runtime/runtime.ts'
import type { Connection } from './client.ts'
import { isAnswered, isUndone, postgresError } from './errors.ts'

/**
 * A call has at most `COMMANDS_MAX` commands, and at most `COMMANDS_OF_NAME_MAX` about one name. The other commands go with the next call.
 * So a renewal does not wait behind a thousand joins of another name.
 */
const COMMANDS_MAX = 500
const COMMANDS_OF_NAME_MAX = 50
/** A call that was undone this often fails. */
const TRIES_MAX = 20

/** A command as the functions read it. */
interface CommandJson {
  readonly op: Op
  readonly id?: string
  readonly ttl?: number
  readonly [field: string]: unknown
}

interface PendingCommand {
  readonly name: string
  readonly command: CommandJson
  readonly resolve: (answer: unknown) => void
  readonly reject: (error: unknown) => void
  tries: number
}

interface PendingRenewal {
  readonly ttl: unknown
  /** The last list that asked for it. */
  readonly list: number
  readonly answer: Promise<unknown>
}

export class Requests {
  readonly #run: Connection['query']
  readonly #inbox: string
  readonly #clocks: Clocks
  #pending: PendingCommand[] = []
  /** For each name, by owner token: the last renewal, if it is not sent yet and has no other command behind it. */
  readonly #renewals = new Map<string, Map<unknown, PendingRenewal>>()
  /** Counts the lists of commands. */
  #lists = 0
  #isSending = false

  /** @param run sends a statement @param inbox the channel for hints about entries that join */
  constructor(run: Connection['query'], inbox: string, clocks: Clocks) {
    this.#run = run
    this.#inbox = inbox
    this.#clocks = clocks
  }

  /** Returns a promise of what the functions answer to each command. */
  ask(commands: readonly Command[]): Promise<unknown>[] {
    this.#lists += 1
    const answers = commands.map((command) =>
      this.#enqueue(nameOf(command), commandJson(command, this.#inbox)),
    )
    void this.#send()
    return answers
  }

  #enqueue(name: string, command: CommandJson): Promise<unknown> {
    const { op, id, ttl } = command
    if (op !== 'renew') this.#renewals.delete(name)
    const renewals = this.#renewals.get(name) ?? new Map<unknown, PendingRenewal>()
    const last = op === 'renew' ? renewals.get(id) : undefined
    // A slow server gets one renewal for each entry. Without this, it would get another one after each timeout. In one list, each renewal
    // has an answer of its own: if a holder renews between two renewals of a waiter, the second one is told a later end.
    const answer =
      last && last.ttl === ttl && last.list !== this.#lists
        ? last.answer
        : new Promise((resolve, reject) => {
            this.#pending.push({ name, command, resolve, reject, tries: 0 })
          })
    if (op === 'renew')
      this.#renewals.set(name, renewals.set(id, { ttl, list: this.#lists, answer }))
    return answer
  }

  async #send(): Promise<void> {
    if (this.#isSending) return
    this.#isSending = true
    while (this.#pending.length > 0) {
      const batch = this.#nextBatch()
      const again = await this.#call(batch)
      for (const each of again) each.tries += 1
      // Commands about other names go first. Commands about the same names keep their order.
      const names = new Set(again.map(({ name }) => name))
      const isSame = ({ name }: PendingCommand): boolean => names.has(name)
      this.#pending = [
        ...this.#pending.filter((each) => !isSame(each)),
        ...again,
        ...this.#pending.filter(isSame),
      ]
    }
    this.#isSending = false
  }

  /** Takes the commands of the next call from the list. */
  #nextBatch(): readonly PendingCommand[] {
    const [first] = this.#pending as [PendingCommand]
    /** Names that were busy, or that may have made a call fail. Each gets a call of its own. */
    const apart = new Set(this.#pending.filter(({ tries }) => tries > 0).map(({ name }) => name))
    const counts = new Map<string, number>()
    const batch: PendingCommand[] = []
    const rest: PendingCommand[] = []
    for (const each of this.#pending) {
      const count = counts.get(each.name) ?? 0
      counts.set(each.name, count + 1)
      const isAllowed = apart.has(first.name) ? each.name === first.name : !apart.has(each.name)
      const isNext = isAllowed && count < COMMANDS_OF_NAME_MAX && batch.length < COMMANDS_MAX
      ;(isNext ? batch : rest).push(each)
    }
    this.#pending = rest
    for (const { name, command } of batch) {
      const renewals = this.#renewals.get(name)
      renewals?.delete(command.id)
      if (renewals?.size === 0) this.#renewals.delete(name)
    }
    return batch
  }

  /** @returns the commands that were certainly not carried out, and must be sent again */
  async #call(batch: readonly PendingCommand[]): Promise<readonly PendingCommand[]> {
    const byName = new Map<string, PendingCommand[]>()
    for (const each of batch) byName.set(each.name, [...(byName.get(each.name) ?? []), each])
    // All processes send names in the same order. So no two of them wait for each other's new name.
    const names = [...byName.keys()].sort()
    const requests = names.map(
      (name) => [name, byName.get(name)!.map(({ command }) => command)] as const,
    )
    try {
      const values = [batchJson(requests), names.length === 1, micros(this.#clocks.wallMs())]
      const [row] = await this.#run('SELECT holdfast.act_1($1, $2, $3) AS answers', values)
      const answers = JSON.parse(String(row!['answers'])) as (readonly unknown[] | null)[]
      return names.flatMap((name, index) => {
        const answersOfName = answers[index]
        const commands = byName.get(name)!
        if (!answersOfName) return commands
        for (const [place, { resolve }] of commands.entries()) resolve(answersOfName[place])
        return []
      })
    } catch (error) {
      if (isUndone(error) ? batch[0]!.tries < TRIES_MAX : names.length > 1 && isAnswered(error))
        return batch
      for (const { reject } of batch) reject(postgresError(error))
      return []
    }
  }
}

/** The first argument of the function. */
function batchJson(requests: readonly (readonly [string, readonly CommandJson[]])[]): string {
  return JSON.stringify(requests.map(([name, commands]) => ({ name, commands })))
}

/** The command in the form that the functions read. With the fence of its claim, they find an entry faster. */
function commandJson(command: Command, inbox: string): CommandJson {
  const { op } = command
  switch (op) {
    case 'acquire': {
      const {
        ownerToken,
        weight,
        capacity,
        ttlMs,
        waiterTtlMs,
        claimTimeoutMs = waiterTtlMs,
        blocking,
        metadata,
      } = command.request
      const times = {
        ttl: micros(ttlMs),
        wait_ttl: micros(waiterTtlMs),
        turn: micros(claimTimeoutMs),
      }
      return {
        op,
        id: ownerToken,
        weight,
        capacity,
        ...times,
        wait: blocking,
        inbox,
        info: metadata,
      }
    }
    case 'renew':
      return {
        op,
        id: command.ref.ownerToken,
        fencingToken: command.ref.fencingToken,
        ttl: micros(command.ttlMs),
      }
    case 'release': {
      const { ref, retainMs, tombstone = false } = command
      return {
        op,
        id: ref.ownerToken,
        fencingToken: ref.fencingToken,
        linger: micros(retainMs),
        for_good: tombstone,
      }
    }
    case 'inspect':
    case 'forceRelease':
      return command
    default:
      return unknownCommand(command)
  }
}
