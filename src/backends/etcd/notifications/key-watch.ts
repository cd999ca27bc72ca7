/** Watches the key of one request, until that request is deleted. */

import type { Runtime, Timer } from '../../../runtime/runtime.ts'
import { EVENT_TYPE, type KeyRange, type Message } from '../grpc/rpc.ts'
import { WATCH_RETRY_MS, type Watches } from '../grpc/watches.ts'
import { type EtcdQueue, parseWatchedRequest, type StoredRequest } from '../queue/records.ts'

/** An empty end selects a single key. */
const NO_RANGE_END = Buffer.alloc(0)

/** In a busy queue, most waiters have had their turn after this time, and need no read. */
const READ_DELAY_MS = 250

/** The revisions at which nothing depends on a request yet, because others must go before it. */
export interface QuietRevisions {
  readonly from: number
  readonly until: number
}

/** The access to one queue in etcd. */
export interface QueueSource {
  readonly name: string
  readonly range: KeyRange
  readonly watches: Pick<Watches, 'watch'>
  readonly runtime: Runtime
  /** Reads one key, or the whole queue. */
  readonly read: (key?: Buffer) => Promise<EtcdQueue>
}

export class KeyWatch {
  readonly #source: QueueSource
  readonly #onChange: (watch: KeyWatch) => void
  readonly #quiet: QuietRevisions | undefined
  #request: StoredRequest
  #isClosed = false
  #stopWatch = (): void => {}
  /** For the delayed read, or for a retry. */
  #timer: Timer | undefined

  /** @param onChange - Called after each write to the request, and after its deletion. */
  constructor(
    source: QueueSource,
    request: StoredRequest,
    onChange: (watch: KeyWatch) => void,
    quiet?: QuietRevisions,
  ) {
    this.#quiet = quiet
    this.#source = source
    this.#request = request
    this.#onChange = onChange
    this.#start()
  }

  /** The last state in which the request was seen. */
  get request(): StoredRequest {
    return this.#request
  }

  /** Whether the request was reported as deleted, or `close` was called. */
  get isClosed(): boolean {
    return this.#isClosed
  }

  close(): void {
    this.#isClosed = true
    this.#stopWatch()
    this.#timer?.cancel()
  }

  /**
   * The key is read once the watch is active, which covers the changes before. A watch with a start
   * revision would need no read, but etcd catches such watches up only every 100 ms.
   */
  #start(): void {
    const { watches, read, runtime } = this.#source
    const { key } = this.#request
    const handleRead = ({ requests: [current] }: EtcdQueue): void => this.#update(current)
    const readKey = (): void => void read(key).then(handleRead, () => this.#scheduleRetry())
    const onCreated = (revision: number): void => {
      const quiet = this.#quiet
      this.#timer?.cancel()
      if (quiet && quiet.from <= revision && revision < quiet.until)
        this.#timer = runtime.after(READ_DELAY_MS, readKey)
      else readKey()
    }
    this.#stopWatch = watches.watch(
      { key, rangeEnd: NO_RANGE_END },
      {
        onCreated,
        onEvents: (events) => events.forEach((event) => this.#handleEvent(event)),
        onRejected: () => this.#scheduleRetry(),
      },
    )
  }

  /** The error is safe to ignore: without watch events, the client still polls. */
  #scheduleRetry(): void {
    if (this.#isClosed) return
    this.#stopWatch()
    this.#timer?.cancel()
    this.#timer = this.#source.runtime.after(WATCH_RETRY_MS, () => this.#start())
  }

  #handleEvent({ type, kv }: Message<'Event'>): void {
    // Keys are reused, so a member that lags can report the deletion of an earlier request.
    if (!kv || kv.modRevision <= this.#request.modRevision) return
    const { name, range } = this.#source
    this.#update(type === EVENT_TYPE.delete ? undefined : parseWatchedRequest(kv, name, range))
  }

  #update(current: StoredRequest | undefined): void {
    if (this.#isClosed) return
    if (current?.createRevision !== this.#request.createRevision) this.close()
    else if (current.modRevision > this.#request.modRevision) this.#request = current
    else return
    this.#onChange(this)
  }
}
