/**
 * The backend for etcd, with one member or a cluster. Each entry is a key with a lease of its own (`requests.ts`), and the queue of a name is the
 * order in which its keys were created (`queues.ts`). Every answer comes from etcd. A watch only says who should ask (`notifications.ts`).
 */
import type {
  Backend,
  Command,
  Diagnostic,
  BackendEvent,
  CommandResult,
  QueueSnapshot,
} from '../../contract.ts'
import { closed } from '../shared/errors.ts'
import { unknownCommand } from '../../util/command.ts'
import { inOrder } from '../engine/command-ordering.ts'
import { ElapsedClock } from '../../runtime/lease-clock.ts'
import { looks } from '../shared/inspect-many.ts'
import type { ClientOptions } from './client.ts'
import { EtcdClient } from './client.ts'
import { diagnose } from './diagnose.ts'
import { Entries } from './requests.ts'
import { etcdError } from './errors.ts'
import { keysFrom, nameOf } from './keys.ts'
import { EtcdLeases } from './leases.ts'
import { Notifications } from './notifications.ts'
import { Queues } from './queues.ts'
import type { Sent } from './rpc.ts'

export type { ClientOptions } from './client.ts'
export { EtcdClient } from './client.ts'

/** A backend for a parsed address. */
export function etcdAt(options: ClientOptions): EtcdBackend {
  return new EtcdBackend(new EtcdClient(options))
}

/** How many keys one request of a list reads. Then each of their names is looked at. */
const PAGE = 100

export class EtcdBackend implements Backend {
  readonly kind = 'etcd'

  readonly #client: EtcdClient
  readonly #queues: Queues
  readonly #entries: Entries
  readonly #notifications: Notifications
  #closed = false

  /** @param client `close()` closes it, too */
  constructor(client: EtcdClient) {
    const { runtime } = client
    const clock = new ElapsedClock(runtime)
    const leases = new EtcdLeases(client, clock)
    const queues = new Queues(client, leases)
    const notifications = new Notifications(client, (name) => queues.read(name))
    this.#client = client
    this.#queues = queues
    this.#notifications = notifications
    this.#entries = new Entries({ queues, leases, notifications, clock, runtime })
  }

  execute<C extends Command>(commands: readonly C[]): readonly Promise<CommandResult<C>>[] {
    // One request to etcd can overtake the one before it.
    return inOrder(commands, (command) => this.#carryOut(command)) as Promise<CommandResult<C>>[]
  }

  subscribe(hear: (hint: BackendEvent) => void): () => void {
    return this.#notifications.listen(hear)
  }

  async *list(prefixes: readonly string[], waiters?: number): AsyncGenerator<QueueSnapshot[]> {
    const known = new Set<string>()
    for (const prefix of prefixes) {
      const { key, rangeEnd } = keysFrom(prefix)
      for (let from: Buffer | undefined = key; from;) {
        const request: Sent<'RangeRequest'> = { key: from, rangeEnd, limit: PAGE, keysOnly: true }
        const { kvs, more } = await this.#client.call('Range', request)
        const names = new Set(kvs.flatMap((kv) => nameOf(kv.key) ?? []))
        const fresh = [...names].filter((name) => !known.has(name))
        for (const name of fresh) known.add(name)
        yield looks(this, fresh, waiters)
        from = more ? Buffer.concat([kvs.at(-1)!.key, Buffer.of(0)]) : undefined
      }
    }
  }

  resetConnections(silentMs: number): boolean {
    return this.#client.reconnect(silentMs)
  }

  async diagnose(): Promise<readonly Diagnostic[]> {
    this.#checkOpen()
    try {
      return await diagnose(this.#client, this)
    } catch (error) {
      throw etcdError(error)
    }
  }

  async close(): Promise<void> {
    if (this.#closed) return
    this.#closed = true
    this.#notifications.close()
    this.#client.close()
  }

  async #carryOut(command: Command): Promise<unknown> {
    this.#checkOpen()
    try {
      switch (command.op) {
        case 'acquire':
          return await this.#entries.join(command.request)
        case 'renew':
          return await this.#entries.renew(command.ref, command.ttlMs)
        case 'release':
          if (command.tombstone) await this.#queues.refuse(command.ref.ownerToken)
          return await this.#entries.leave(command.ref, command.retainMs)
        case 'inspect':
          return await this.#queues.look(command.name, command.maxWaiters)
        case 'forceRelease':
          return await this.#queues.evict(command.name, command.fencingToken)
        default:
          return unknownCommand(command)
      }
    } catch (error) {
      throw etcdError(error)
    }
  }

  #checkOpen(): void {
    if (this.#closed) throw closed('etcd')
  }
}
