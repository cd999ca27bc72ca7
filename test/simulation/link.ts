/** A backend behind a simulated wire, which carries commands to the server and results back. */

import { getQueueName } from '../../src/command.ts'
import type {
  Backend,
  Command,
  Diagnostic,
  BackendEvent,
  CommandResult,
  QueueSnapshot,
} from '../../src/contract.ts'
import { BackendError } from '../../src/errors/errors.ts'
import type { MessageKind } from './plan.ts'
import type { ClientContext } from './server.ts'
import type { RemoteNode, Subscriber, Wire } from './wire.ts'

/** The far end of a link. */
export interface RemoteBackend extends RemoteNode {
  readonly backend: Pick<Backend, 'list' | 'diagnose'>
  /**
   * Executes this process's commands.
   *
   * @param sentMs - The time on the process's clock when it sent them.
   */
  execute(
    process: string,
    commands: readonly Command[],
    sentMs: number,
  ): readonly Promise<unknown>[]
  /**
   * Passes this process's events to `listener` until the returned function is called. A process
   * receives events only for requests that it created.
   */
  listen(process: string, listener: (event: BackendEvent) => void): () => void
  /** Force-releases the request that this `acquire` has queued. Returns whether there was one. */
  evict(command: Command<'acquire'>): boolean
}

export class SimulatedLink implements Backend {
  readonly kind = 'simulated'

  readonly #wire: Wire
  readonly #remote: RemoteBackend
  readonly #sendsBatches: boolean
  readonly #wallMs: () => number
  readonly #listeners = new Set<() => void>()
  /** For each name, resolves when its latest `acquire` has been executed. */
  readonly #lastAcquire = new Map<string, Promise<unknown>>()
  /** Callbacks that fail each in-flight call. */
  readonly #inFlightRejections = new Set<(error: BackendError) => void>()

  /**
   * @param sendsBatches - Whether a batch is one message. Otherwise each command is a separate
   *   message, and they may be reordered.
   */
  constructor(
    wire: Wire,
    remote: RemoteBackend,
    { sendsBatches, runtime }: Pick<ClientContext, 'sendsBatches' | 'runtime'>,
  ) {
    this.#wire = wire
    this.#remote = remote
    this.#sendsBatches = sendsBatches
    this.#wallMs = () => runtime.wallMs()
  }

  execute<C extends Command>(commands: readonly C[]): readonly Promise<CommandResult<C>>[] {
    const lastOfBatch = new Map<string, Promise<unknown>>()
    return this.#sendsBatches
      ? this.#send(commands, lastOfBatch)
      : commands.flatMap((command) => this.#send([command], lastOfBatch))
  }

  subscribe(listener: (event: BackendEvent) => void): () => void {
    const wire = this.#wire
    const { process } = wire.inbox
    const subscriber: Subscriber = {
      name: 'events',
      wire,
      receive: (event) => listener(event as BackendEvent),
    }
    const stopListening = this.#remote.listen(process, (event) =>
      wire.push(subscriber, event, JSON.stringify(event)),
    )
    wire.world.subscribers.add(subscriber)
    const unsubscribe = (): void => {
      wire.world.subscribers.delete(subscriber)
      stopListening()
    }
    this.#listeners.add(unsubscribe)
    return unsubscribe
  }

  async *list(prefixes: readonly string[]): AsyncIterable<readonly QueueSnapshot[]> {
    yield* this.#remote.backend.list(prefixes)
  }

  diagnose(): Promise<readonly Diagnostic[]> {
    return this.#remote.backend.diagnose()
  }

  /** In-flight commands still reach the server. */
  resetConnections(): void {
    for (const reject of this.#inFlightRejections)
      reject(new BackendError('UNAVAILABLE', 'the connection was closed'))
  }

  async close(): Promise<void> {
    for (const unsubscribe of this.#listeners) unsubscribe()
  }

  /**
   * Executes a message after those that the contract orders before it: earlier commands of its
   * batch for the same name, and earlier `acquire` commands for the same name.
   *
   * @returns The function to call when the message arrives.
   */
  #inContractOrder<T>(
    commands: readonly Command[],
    lastOfBatch: Map<string, Promise<unknown>>,
    execute: () => Promise<T>,
  ): () => Promise<T> {
    let markExecuted = (): void => {}
    const executed = new Promise<void>((resolve) => (markExecuted = resolve))
    const chains = commands.flatMap((command) =>
      (command.op === 'acquire' ? [lastOfBatch, this.#lastAcquire] : [lastOfBatch]).map(
        (chain) => [chain, getQueueName(command)] as const,
      ),
    )
    const predecessors = chains.flatMap(([chain, name]) => chain.get(name) ?? [])
    for (const [chain, name] of chains) chain.set(name, executed)
    return async () => {
      await Promise.all(predecessors)
      const results = execute()
      markExecuted()
      return results
    }
  }

  #send<C extends Command>(
    commands: readonly C[],
    lastOfBatch: Map<string, Promise<unknown>>,
  ): readonly Promise<CommandResult<C>>[] {
    const first: Command = commands[0]!
    const sentMs = this.#wallMs()
    const outcomes = new Promise<readonly unknown[]>((resolve, reject) => {
      const { world, inbox } = this.#wire
      const execute = () => Promise.all(this.#remote.execute(inbox.process, commands, sentMs))
      const arrive =
        world.keepsOrder && world.isHealed()
          ? this.#inContractOrder(commands, lastOfBatch, execute)
          : execute
      const evict = (): boolean => first.op === 'acquire' && this.#remote.evict(first)
      const reply = this.#wire.send(
        toMessageKind(first),
        this.#remote,
        getQueueName(first),
        arrive,
        evict,
      )
      this.#inFlightRejections.add(reject)
      reply.then(resolve, reject).finally(() => this.#inFlightRejections.delete(reject))
    })
    return commands.map(async (_, index) => (await outcomes)[index] as CommandResult<C>)
  }
}

/** Classifies a command as one of the plan's message kinds. */
function toMessageKind({ op }: Command): MessageKind {
  switch (op) {
    case 'forceRelease':
      return 'release'
    case 'inspect':
      return 'watch'
    default:
      return op
  }
}
