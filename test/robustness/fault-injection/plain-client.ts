/**
 * A client of another library, for `--plain-keys`. It locks with `SET name token NX PX`, and has
 * neither fencing tokens nor renewals. It runs in the test's process, so only server faults affect
 * it.
 */

import { randomUUID } from 'node:crypto'
import { Cluster, Redis } from 'ioredis'
import { parseRedisUrl } from '../../../src/backends/redis/url.ts'
import { eventually, hostNow, sleep } from '../../harness/clocks/host-clock.ts'
import type { Event, EventData } from '../../harness/history/history.ts'
import { pick, type Random } from '../../harness/random.ts'
import { EXCLUSIVE, getMarginMs } from './lease-recorder.ts'

/** The name of the plain client in the history. */
export const PLAIN_PROCESS = 'plain'

const RELEASE_SCRIPT = `if redis.call('GET', KEYS[1]) == ARGV[1] then redis.call('DEL', KEYS[1]) end`
/** The longest delay between two attempts. */
const MAX_BACKOFF_MS = 20
const COMMAND_TIMEOUT_MS = 5000

interface PlainClientOptions {
  readonly url: string
  readonly names: readonly string[]
  readonly ttlMs: number
  readonly random: Random
  readonly record: (event: Event) => void
}

export class PlainClient {
  readonly #options: PlainClientOptions
  readonly #redis: Redis | Cluster
  readonly #running: Promise<void>
  #grantCount = 0
  #isStopped = false

  constructor(options: PlainClientOptions) {
    this.#options = options
    this.#redis = connectDriver(options.url)
    // Each command reports its own failure.
    this.#redis.on('error', () => {})
    this.#running = this.#run()
  }

  /** Waits for the next grant. A client that never holds a lock would prove nothing. */
  async waitForGrant(): Promise<void> {
    const before = this.#grantCount
    await eventually(() => this.#grantCount > before, 'a grant to the plain client')
  }

  async end(): Promise<void> {
    this.#isStopped = true
    await this.#running
    this.#redis.disconnect()
  }

  async #run(): Promise<void> {
    const { names, random } = this.#options
    while (!this.#isStopped) {
      // A fault can fail any command. The key then expires.
      await this.#tryLock(pick(random, names)).catch(() => {})
      await sleep(random() * MAX_BACKOFF_MS)
    }
  }

  async #tryLock(name: string): Promise<void> {
    const { ttlMs, random } = this.#options
    const token = randomUUID()
    const until = hostNow() + ttlMs - getMarginMs(ttlMs)
    if ((await this.#redis.set(name, token, 'PX', ttlMs, 'NX')) === null) return
    this.#grantCount += 1
    const hold = `${PLAIN_PROCESS}/${this.#grantCount}`
    this.#record({ kind: 'granted', hold, name, fencingToken: 0, until, ...EXCLUSIVE })
    // Occasionally leave the key to expire, as a client does that crashes.
    if (random() < 0.02) return
    await sleep(random() < 0.97 ? random() * 20 : random() * ttlMs)
    this.#record({ kind: 'released', hold })
    await this.#redis.eval(RELEASE_SCRIPT, 1, name, token)
  }

  #record(data: EventData): void {
    this.#options.record({ at: hostNow(), process: PLAIN_PROCESS, ...data })
  }
}

function connectDriver(url: string): Redis | Cluster {
  const { kind, addresses, master = '' } = parseRedisUrl(url)
  const options = { commandTimeout: COMMAND_TIMEOUT_MS }
  if (kind === 'cluster') return new Cluster([...addresses], { redisOptions: options })
  if (kind === 'sentinel') return new Redis({ ...options, sentinels: [...addresses], name: master })
  return new Redis(url, options)
}
