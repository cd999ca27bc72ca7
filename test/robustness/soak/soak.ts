/** Runs the soak test on one backend. */

import { setTimeout as sleep } from 'node:timers/promises'
import { getErrorMessage } from '../../../src/errors/error-info.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { ClientProcess } from './client-process.ts'
import { formatGrowth, formatProgress } from './report.ts'
import type { Series, SoakResult } from './result.ts'
import { type Schedule, SETTLE_MS } from './schedule.ts'
import { type BackendName, type Server, startServer } from './servers.ts'
import {
  compareWithBaseline,
  findLeaks,
  findOverlaps,
  type Readings,
  RETENTION_MS,
} from './verdict.ts'

/** A step that takes this much longer than planned has hung, even on a busy machine. */
const HANG_TIMEOUT_MS = 5 * 60_000
/** How long the server may take to notice closed connections, or to delete expired keys. */
const CLEANUP_TIMEOUT_MS = 30_000

export interface SoakOptions {
  readonly schedule: Schedule
  /** Whether to wait at the end until tombstones and idle keys have expired. */
  readonly waitsForExpiry: boolean
  readonly signal: AbortSignal
  readonly log: (line: string) => void
}

interface Client {
  readonly process: ClientProcess
  readonly proxy: TcpProxy
  readonly series: Series
  lockCount: number
}

/** Never rejects, and stops all processes that it has started. */
export async function soak(backend: BackendName, options: SoakOptions): Promise<SoakResult> {
  let server: Server
  try {
    server = await startServer(backend)
  } catch (error) {
    const outcome = options.signal.aborted ? 'interrupted' : 'not started'
    const failure = `${getErrorMessage(error)}. To install the servers, run: npm run servers`
    return { backend, outcome, failures: [failure], series: [] }
  }
  try {
    return await new SoakRun(backend, server, options).run()
  } finally {
    await server.stop()
  }
}

class SoakRun {
  readonly #backend: BackendName
  readonly #server: Server
  readonly #options: SoakOptions
  readonly #clients: Client[] = []
  readonly #serverSeries: Series = { source: 'server', samples: [], comparisons: [] }
  readonly #failures: string[] = []
  #afterClose: Readings | undefined

  constructor(backend: BackendName, server: Server, options: SoakOptions) {
    this.#backend = backend
    this.#server = server
    this.#options = options
  }

  get #series(): Series[] {
    return [...this.#clients.map(({ series }) => series), this.#serverSeries]
  }

  async run(): Promise<SoakResult> {
    const { schedule, signal } = this.#options
    try {
      // A reset also frees whatever has leaked on that connection, so one client is never reset.
      await this.#startClient('stable', false)
      await this.#startClient('reconnecting', true)
      for (let cycle = 1; cycle <= schedule.cycleCount; cycle += 1)
        await this.#withTimeout(`cycle ${cycle}`, this.#runCycle(cycle), schedule.cycleMs)
      this.#compareWithBaselines()
      await this.#closeClients()
    } catch (error) {
      this.#failures.push(getErrorMessage(error))
    }
    for (const { process, proxy } of this.#clients) {
      await process.kill()
      await proxy.end()
    }
    const result = { backend: this.#backend, series: this.#series, afterClose: this.#afterClose }
    // Ctrl-C also reaches the clients and servers, so the errors that follow it are meaningless.
    if (signal.aborted) return { ...result, outcome: 'interrupted', failures: [] }
    const failures = this.#failures
    return { ...result, outcome: failures.length === 0 ? 'passed' : 'failed', failures }
  }

  async #startClient(name: string, isReset: boolean): Promise<void> {
    const proxy = await TcpProxy.start(this.#server.port)
    const process = new ClientProcess(name, `${this.#backend}://127.0.0.1:${proxy.port}`, () => {
      if (isReset) proxy.reset()
    })
    const series = { source: `${name} client`, samples: [], comparisons: [] }
    this.#clients.push({ process, proxy, series, lockCount: 0 })
    await this.#withTimeout('connecting', process.call({ type: 'open' }))
  }

  async #runCycle(cycle: number): Promise<void> {
    const { schedule, signal, log } = this.#options
    const holds = await Promise.all(
      this.#clients.map(async (client) => {
        const own = await client.process.call({ type: 'load', cycle, schedule })
        client.lockCount += own.length
        return own
      }),
    )
    const overlaps = findOverlaps(holds.flat())
    if (overlaps.length > 0) throw new Error(`holders have overlapped on ${overlaps.join(', ')}`)

    await sleep(SETTLE_MS, undefined, { signal })
    let totalLockCount = 0
    for (const { process, series, lockCount } of this.#clients) {
      series.samples.push({ lockCount, readings: await process.call({ type: 'measure' }) })
      totalLockCount += lockCount
    }
    const readings = await this.#measureServer()
    this.#serverSeries.samples.push({ lockCount: totalLockCount, readings })
    log(`${cycle}/${schedule.cycleCount}  ${totalLockCount} locks  ${formatProgress(this.#series)}`)
  }

  async #measureServer(): Promise<Readings> {
    const connections = this.#clients.reduce((sum, { proxy }) => sum + proxy.connectionCount, 0)
    return { connections, ...(await this.#server.measure()) }
  }

  #compareWithBaselines(): void {
    for (const series of this.#series) {
      series.comparisons = compareWithBaseline(series.samples, this.#options.schedule.cycleMs)
      for (const comparison of series.comparisons)
        if (comparison.status === 'grew')
          this.#failures.push(`${series.source}: ${formatGrowth(comparison)}`)
    }
  }

  async #closeClients(): Promise<void> {
    const { waitsForExpiry, log } = this.#options
    for (const { process } of this.#clients)
      await this.#withTimeout('close()', process.call({ type: 'close' }))
    // The processes are still running, because their exit would close leaked connections.
    await this.#waitForEmptyServer(false)
    for (const { process } of this.#clients)
      await this.#withTimeout('the exit of a closed client', process.waitForExit())
    if (!waitsForExpiry || this.#failures.length > 0) return
    log('waiting up to six minutes for tombstones and idle keys to expire')
    await this.#waitForEmptyServer(true)
  }

  async #waitForEmptyServer(includesRetained: boolean): Promise<void> {
    const timeoutMs = CLEANUP_TIMEOUT_MS + (includesRetained ? RETENTION_MS : 0)
    const deadline = performance.now() + timeoutMs
    for (;;) {
      const isLastAttempt = performance.now() > deadline
      this.#afterClose = await this.#withTimeout('reading the server', this.#measureServer())
      const leaks = findLeaks(this.#afterClose, includesRetained)
      if (leaks.length === 0) return
      if (isLastAttempt) {
        const counts = leaks.map(([metric, value]) => `${metric} ${value}`).join(', ')
        throw new Error(`server: not empty ${timeoutMs / 1000} s after close(): ${counts}`)
      }
      await sleep(timeoutMs / 60, undefined, { signal: this.#options.signal })
    }
  }

  /** Rejects if the step hangs, or if the run is interrupted. */
  async #withTimeout<T>(step: string, work: Promise<T>, plannedMs = 0): Promise<T> {
    const timeoutMs = plannedMs + HANG_TIMEOUT_MS
    const done = new AbortController()
    const signal = AbortSignal.any([this.#options.signal, done.signal])
    const timeout = sleep(timeoutMs, undefined, { signal }).then(() => {
      throw new Error(`${step} has not finished within ${timeoutMs / 1000} s`)
    })
    try {
      return await Promise.race([work, timeout])
    } finally {
      done.abort()
    }
  }
}
