/**
 * The etcd backend, for a single member or a cluster.
 *
 * Each request is a key with its own etcd lease (`requests/`), and a lock's queue is its keys in
 * order of creation (`queue/`). Every result comes from etcd (`grpc/`); watches only tell the client
 * when to poll (`notifications/`).
 */

import { CommandOrdering } from '../../backend-kit/command-ordering.ts'
import { closedError } from '../../backend-kit/errors.ts'
import { inspectMany } from '../../backend-kit/inspect-many.ts'
import { toPages } from '../../backend-kit/to-pages.ts'
import { throwUnknownCommand } from '../../command.ts'
import type {
  Backend,
  Command,
  Diagnostic,
  BackendEvent,
  CommandResult,
  ConnectionActivity,
  QueueSnapshot,
} from '../../contract.ts'
import { LeaseClock } from '../../runtime/lease-clock.ts'
import { ExpiringSet } from '../../util/expiring-set.ts'
import { checkWritable, diagnose } from './diagnose.ts'
import type { EtcdClient } from './grpc/client.ts'
import { toEtcdBackendError } from './grpc/errors.ts'
import type { KeyRange } from './grpc/rpc.ts'
import type { KeyPrefixes } from './key-space.ts'
import { Notifications } from './notifications/notifications.ts'
import { KeyLayout } from './queue/keys.ts'
import { EtcdLeases } from './queue/leases.ts'
import { Queues } from './queue/queues.ts'
import { toOwnerId } from './queue/records.ts'
import { LocalRequests } from './requests/requests.ts'
import { ETCD_CLAIM_TIMEOUT_MS } from './url.ts'

/** The number of keys that `list` scans per range request, before it inspects their queues. */
const LIST_PAGE_SIZE = 100
/** After this time, an earlier wait says little about the next request for that name. */
const CONTENTION_TTL_MS = 3000

export class EtcdBackend implements Backend {
  readonly kind = 'etcd'
  readonly policy: Backend['policy'] = { claimTimeoutMs: ETCD_CLAIM_TIMEOUT_MS }

  readonly #client: EtcdClient
  readonly #layout: KeyLayout
  readonly #queues: Queues
  readonly #requests: LocalRequests
  readonly #notifications: Notifications
  readonly #ordering = new CommandOrdering()
  #isClosed = false

  /** @param client - Owned by the backend: `close()` closes it. */
  constructor(client: EtcdClient, prefixes: KeyPrefixes = {}) {
    const { runtime } = client
    const layout = new KeyLayout(prefixes)
    const clock = new LeaseClock(runtime)
    const leases = new EtcdLeases(client, clock)
    const queues = new Queues(client, layout, leases)
    const notifications = new Notifications(client, layout, (name, key) =>
      queues.readInBackground(name, key),
    )
    this.#client = client
    this.#layout = layout
    this.#queues = queues
    this.#notifications = notifications
    const contendedNames = new ExpiringSet(runtime, CONTENTION_TTL_MS)
    const services = { layout, queues, leases, notifications, contendedNames }
    this.#requests = new LocalRequests({ ...services, clock, runtime })
  }

  execute<C extends Command>(commands: readonly C[]): readonly Promise<CommandResult<C>>[] {
    // `Backend.execute` must apply the commands for one lock in batch order. Concurrent etcd calls
    // can be reordered, so the client enforces that order.
    return this.#ordering.execute(commands, (command) => this.#executeCommand(command)) as Promise<
      CommandResult<C>
    >[]
  }

  subscribe(listener: (event: BackendEvent) => void): () => void {
    return this.#notifications.subscribe(listener)
  }

  watch(name: string, listener: () => void): () => void {
    return this.#notifications.watchQueue(name, listener)
  }

  async *list(prefixes: readonly string[], maxWaiters?: number): AsyncGenerator<QueueSnapshot[]> {
    const listedNames = new Set<string>()
    let ranges = prefixes.flatMap((prefix) => this.#layout.getListRanges(prefix))
    while (ranges.length > 0) {
      // All ranges advance together, because most of them are usually empty.
      const scans = await Promise.all(ranges.map((range) => this.#scanNames(range)))
      const newNames = [...new Set(scans.flatMap(({ names }) => names))].filter(
        (name) => !listedNames.has(name) && prefixes.some((prefix) => name.startsWith(prefix)),
      )
      for (const name of newNames) listedNames.add(name)
      for (const page of toPages(newNames, LIST_PAGE_SIZE))
        yield inspectMany(this, page, maxWaiters)
      ranges = scans.flatMap(({ rest }) => rest ?? [])
    }
  }

  /** Returns the queue names of the first keys in a range, and the rest of the range, if any. */
  async #scanNames(range: KeyRange): Promise<{ names: string[]; rest: KeyRange | undefined }> {
    const request = { ...range, limit: LIST_PAGE_SIZE, keysOnly: true }
    const { kvs, more } = await this.#client.call('Range', request).catch((error: unknown) => {
      throw toEtcdBackendError(error, this.#layout.requiredPrefixes)
    })
    return {
      names: kvs.flatMap(({ key }) => this.#layout.parseName(key) ?? []),
      rest: more ? { ...range, key: Buffer.concat([kvs.at(-1)!.key, Buffer.of(0)]) } : undefined,
    }
  }

  resetConnections(): Error {
    return this.#client.resetConnection()
  }

  getActivity(): ConnectionActivity {
    return this.#client.getActivity()
  }

  async diagnose(): Promise<readonly Diagnostic[]> {
    this.#assertOpen()
    try {
      return await diagnose(this.#client, this.#layout, this)
    } catch (error) {
      throw toEtcdBackendError(error, this.#layout.requiredPrefixes)
    }
  }

  async checkWritable(): Promise<void> {
    try {
      await checkWritable(this.#client)
    } catch (error) {
      throw toEtcdBackendError(error)
    }
  }

  async close(): Promise<void> {
    if (this.#isClosed) return
    this.#isClosed = true
    this.#notifications.close()
    this.#client.close()
  }

  async #executeCommand(command: Command): Promise<unknown> {
    this.#assertOpen()
    try {
      switch (command.op) {
        case 'acquire':
          return await this.#requests.acquire(command.request)
        case 'renew':
          return await this.#requests.renew(command.ref, command.ttlMs)
        case 'release':
          if (command.tombstone)
            await this.#queues.writeTombstone(toOwnerId(command.ref.ownerToken))
          return await this.#requests.release(command.ref, command.retainMs)
        case 'inspect':
          this.#layout.checkIsNotKeyPath(command.name)
          return await this.#requests.inspect(command)
        case 'forceRelease':
          return await this.#queues.forceRelease(command)
        default:
          return throwUnknownCommand(command)
      }
    } catch (error) {
      throw toEtcdBackendError(error, this.#layout.requiredPrefixes)
    }
  }

  #assertOpen(): void {
    if (this.#isClosed) throw closedError('etcd')
  }
}
