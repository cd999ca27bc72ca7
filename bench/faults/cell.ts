/**
 * One cell of the comparison: two processes contend for a lock while a fault hits the holder or the
 * server.
 */

import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { type AddressInfo, createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { DATA_LOSS_CHECK_INTERVAL_MS } from '../../src/contract.ts'
import { hostNow } from '../../test/harness/clocks/host-clock.ts'
import { SETUP_ENV, WorkerProcess } from '../../test/harness/processes/worker-process.ts'
import { ProxyGroup } from '../../test/harness/proxies/tcp-proxy.ts'
import { TTL_MS } from '../peers/shared/faults.ts'
import { analyzeRound, type Round } from './analyze-round.ts'
import { FAULTS } from './faults.ts'
import { LOCKS } from './locks.ts'
import { type Report, Resource } from './resource.ts'
import { type Servers, SERVERS } from './servers.ts'
import type { Setup } from './worker.ts'

/** How long a round watches a holder whose checks keep passing. Any lease expires within it. */
const OBSERVATION_MS = 1.3 * TTL_MS
/** The limit for each step of a round. */
const STEP_TIMEOUT_MS = 6 * TTL_MS

class RoundRunner {
  readonly #lock: string
  readonly #servers: Servers
  readonly #signal: AbortSignal
  readonly #resource = new Resource()
  readonly #directory = mkdtempSync(join(tmpdir(), 'holdfast-compare-'))
  readonly #proxies: ProxyGroup[] = []
  readonly #workers = new Map<string, WorkerProcess>()

  constructor(lock: string, servers: Servers, signal: AbortSignal) {
    this.#lock = lock
    this.#servers = servers
    this.#signal = signal
  }

  async run(fault: string): Promise<Round> {
    const servers = this.#servers
    const wait = (ms: number): Promise<void> => sleep(ms, undefined, { signal: this.#signal })
    const a = await this.#launch('A')
    // A check that holdfast has scheduled in the warm-up could detect a data loss early, by luck.
    const [b] = await Promise.all([
      this.#launch('B', servers.isClockOfB ? servers.fakeClock?.env : {}),
      wait(DATA_LOSS_CHECK_INTERVAL_MS),
    ])
    await FAULTS[fault]!.run({
      servers,
      directory: this.#directory,
      a,
      proxies: this.#proxies,
      startA: () => {
        void a.call('work')
        return this.#waitFor('the first write', () => this.#resource.writes.length > 0)
      },
      startB: () => void b.call('work'),
      wait,
    })
    if (await this.#waitForTakeover()) await this.#observeOldHolder()
    return analyzeRound(this.#resource, !a.isAlive || !b.isAlive)
  }

  async end(): Promise<void> {
    await Promise.all([...this.#workers.values()].map((worker) => worker.kill()))
    await Promise.all(this.#proxies.map((proxy) => proxy.end()))
    rmSync(this.#directory, { recursive: true, force: true })
  }

  async #launch(name: string, clock: NodeJS.ProcessEnv = {}): Promise<WorkerProcess> {
    const proxy = await ProxyGroup.start(this.#servers.ports)
    this.#proxies.push(proxy)
    const setup: Setup = {
      lock: this.#lock,
      directory: this.#directory,
      ports: proxy.ports,
      resourcePort: await this.#listenForReports(name),
    }
    const argv = [process.execPath, join(import.meta.dirname, 'worker.ts')]
    const env = { ...process.env, ...clock, [SETUP_ENV]: JSON.stringify(setup) }
    const worker = new WorkerProcess({ name, argv, env }, () => {})
    this.#workers.set(name, worker)
    let isWarm = false
    // If the warm-up fails, the wait below reports it.
    worker.ready
      .then(() => worker.call('warmUp'))
      .then(
        () => (isWarm = true),
        () => {},
      )
    await this.#waitFor(`the first lock of ${name}`, () => (worker.checkNotCrashed(), isWarm))
    return worker
  }

  /** Accepts one connection, and passes its lines to the resource. Returns the port. */
  async #listenForReports(name: string): Promise<number> {
    const listener = createServer((socket) => {
      listener.close()
      createInterface({ input: socket })
        .on('line', (line) => this.#resource.receive(name, JSON.parse(line) as Report))
        // Killing the worker can reset the connection.
        .on('error', () => {})
    })
    await once(listener.listen(0, '127.0.0.1').unref(), 'listening')
    return (listener.address() as AddressInfo).port
  }

  /** Returns whether a second holder has written, or `false` if the first one keeps the lock. */
  async #waitForTakeover(): Promise<boolean> {
    const { grants, writes } = this.#resource
    const keptUntil = hostNow() + OBSERVATION_MS
    const hasTakenOver = (): boolean => writes.some(({ process }) => process === grants[1]?.process)
    const isKept = (): boolean =>
      grants.length === 1 && writes.some(({ checkStartedAt }) => checkStartedAt > keptUntil)
    await this.#waitFor('a holder that writes', () => hasTakenOver() || isKept())
    // A waiter that has crashed would look like one that is correctly kept waiting.
    if (!hasTakenOver()) for (const worker of this.#workers.values()) worker.checkNotCrashed()
    return hasTakenOver()
  }

  /** Completes the old holder's slow write, and waits until that holder has stopped writing. */
  async #observeOldHolder(): Promise<void> {
    const { grants, checks, writes } = this.#resource
    const [first, takeover] = grants
    const old = this.#workers.get(first!.process)!
    const ownChecks = (): Resource['checks'] => checks.filter(({ process }) => process === old.name)
    if (ownChecks().some(({ hasPassed }) => hasPassed)) {
      void old.call('finishSlowWrite')
      await this.#waitFor(
        'the slow write',
        () => !old.isAlive || writes.some(({ isSlow }) => isSlow),
      )
    }
    const endsAt = hostNow() + OBSERVATION_MS
    const hasStopped = (): boolean =>
      ownChecks().some(({ startedAt, hasPassed }) => startedAt > takeover!.at && !hasPassed)
    await this.#waitFor('the old holder', () => !old.isAlive || hasStopped() || hostNow() > endsAt)
  }

  async #waitFor(what: string, isDone: () => boolean): Promise<void> {
    const endsAt = hostNow() + STEP_TIMEOUT_MS
    while (!isDone()) {
      if (hostNow() > endsAt)
        throw new Error(`timed out waiting for ${what}; last error: ${this.#resource.lastError}`)
      await sleep(10, undefined, { signal: this.#signal })
    }
  }
}

/** Runs one round on its own servers. */
export async function runRound(lock: string, fault: string, signal: AbortSignal): Promise<Round> {
  const servers = await SERVERS[LOCKS[lock]!.server][FAULTS[fault]!.topology]!()
  const ended = new AbortController()
  const runner = new RoundRunner(lock, servers, AbortSignal.any([signal, ended.signal]))
  try {
    return await runner.run(fault)
  } finally {
    ended.abort()
    await runner.end()
    await servers.end()
    servers.fakeClock?.end()
  }
}
