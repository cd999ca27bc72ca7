/** A backend at the end of a simulated wire. Commands travel to the coordinator and outcomes travel back. */
import type {
  Backend,
  Command,
  Diagnostic,
  BackendEvent,
  CommandResult,
  QueueSnapshot,
} from '../../src/contract.ts'
import { BackendError } from '../../src/errors.ts'
import { getQueueName } from '../../src/util/command.ts'
import type { MessageKind } from './plan.ts'
import type { Caller } from './site.ts'
import type { Far, Subscriber, Wire } from './wire.ts'

/** The far end of a link. */
export interface FarNode extends Far {
  readonly backend: Pick<Backend, 'list' | 'diagnose'>
  /** Carries out the commands of this process. @param sentMs what its clock showed when it sent them */
  execute(
    process: string,
    commands: readonly Command[],
    sentMs: number,
  ): readonly Promise<unknown>[]
  /**
   * Sends the hints for this process to `hear`, until the returned function is called. A process gets hints about an entry only if it
   * made that entry.
   */
  listen(process: string, hear: (hint: BackendEvent) => void): () => void
}

export class Link implements Backend {
  readonly kind = 'simulated'

  readonly #wire: Wire
  readonly #far: FarNode
  readonly #sendsLists: boolean
  readonly #wallMs: () => number
  readonly #listeners = new Set<() => void>()
  /** How to end each request that has no answer yet. */
  readonly #open = new Set<(error: BackendError) => void>()

  /** @param sendsLists a list of commands is one message; otherwise each command is one, and they may overtake each other */
  constructor(
    wire: Wire,
    far: FarNode,
    { sendsLists, runtime }: Pick<Caller, 'sendsLists' | 'runtime'>,
  ) {
    this.#wire = wire
    this.#far = far
    this.#sendsLists = sendsLists
    this.#wallMs = () => runtime.wallMs()
  }

  execute<C extends Command>(commands: readonly C[]): readonly Promise<CommandResult<C>>[] {
    return this.#sendsLists
      ? this.#send(commands)
      : commands.flatMap((command) => this.#send([command]))
  }

  subscribe(hear: (hint: BackendEvent) => void): () => void {
    const wire = this.#wire
    const { process } = wire.inbox
    const subscriber: Subscriber = {
      name: process,
      wire,
      hear: (hint) => hear(hint as BackendEvent),
    }
    const end = this.#far.listen(process, (hint) =>
      wire.tell(subscriber, hint, JSON.stringify(hint)),
    )
    this.#listeners.add(end)
    return end
  }

  async *list(prefixes: readonly string[]): AsyncIterable<readonly QueueSnapshot[]> {
    yield* this.#far.backend.list(prefixes)
  }

  diagnose(): Promise<readonly Diagnostic[]> {
    return this.#far.backend.diagnose()
  }

  /** What is on its way still arrives there. */
  resetConnections(): boolean {
    for (const end of this.#open) end(new BackendError('UNAVAILABLE', 'the connection was closed'))
    return true
  }

  async close(): Promise<void> {
    for (const end of this.#listeners) end()
  }

  #send<C extends Command>(commands: readonly C[]): readonly Promise<CommandResult<C>>[] {
    const first = commands[0]!
    const sentMs = this.#wallMs()
    const outcomes = new Promise<readonly unknown[]>((resolve, reject) => {
      const answer = this.#wire.send(kindOf(first), this.#far, getQueueName(first), () =>
        Promise.all(this.#far.execute(this.#wire.inbox.process, commands, sentMs)),
      )
      this.#open.add(reject)
      answer.then(resolve, reject).finally(() => this.#open.delete(reject))
    })
    return commands.map(async (_, index) => (await outcomes)[index] as CommandResult<C>)
  }
}

/** The kind of message that a command counts as in a plan. */
function kindOf({ op }: Command): MessageKind {
  switch (op) {
    case 'forceRelease':
      return 'release'
    case 'inspect':
      return 'watch'
    default:
      return op
  }
}
