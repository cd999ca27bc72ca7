/**
 * A demo workload: simulated hosts contend for locks, run jobs and elect leaders, and one of them
 * crashes. Runs until this process exits.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { Duration, Locks } from '../../src/index.ts'
import { connect } from '../../src/index.ts'
import { realRuntime } from '../../src/runtime/runtime.ts'
import { History } from '../../src/ui/history.ts'
import { DAY_MS, MINUTE_MS } from '../../src/util/time-units.ts'

/** A client that appears to run on another host. */
class DemoClient {
  readonly locks: Locks
  #isDead = false

  constructor(url: string, host: string, pid: number, label?: string) {
    const after: typeof realRuntime.after = (ms, fn) =>
      realRuntime.after(ms, () => (this.#isDead ? undefined : fn()))
    const runtime = { ...realRuntime, after, identity: { host, pid, user: 'app' } }
    this.locks = connect(url, { runtime, ...(label === undefined ? {} : { label }) })
  }

  /** Simulates a crash by stopping all renewals. */
  crash(): void {
    this.#isDead = true
  }
}

export class DemoWorkload {
  readonly #url: string
  readonly #clients: DemoClient[] = []
  /** Keeps leases reachable, because a garbage-collected lease causes a warning. */
  readonly #leases: unknown[] = []

  constructor(url: string) {
    this.#url = url
  }

  createClient(host: string, pid: number, label?: string): DemoClient {
    const client = new DemoClient(this.#url, host, pid, label)
    this.#clients.push(client)
    return client
  }

  /** Starts the workload over 90 s. The last holder of `billing/month-end` crashes. */
  async start(): Promise<void> {
    const hold = async ({ locks }: DemoClient, name: string, ttl?: Duration): Promise<void> => {
      this.#leases.push(await locks.acquire(name, { wait: '10m', ...(ttl && { ttl }) }))
    }
    const [db, cron] = [
      this.createClient('db-1', 912, 'pg_basebackup'),
      this.createClient('cron-1', 5210, 'nightly'),
    ]
    const weekdays = { cron: '30 2 * * 1-5', timeZone: 'Europe/Berlin' }
    await cron.locks.job('report/daily', weekdays, () => sleep(2000)).run()
    await hold(db, 'snapshot')
    void cron.locks
      .run('backup/main', () => cron.locks.run('snapshot', { wait: '10m' }, () => {}))
      .catch(() => {})
    for (const [index, host] of ['web-3', 'web-1', 'web-2'].entries()) {
      const election = this.createClient(host, 2040 + index).locks.election('scheduler')
      void election.acquire().then((lease) => this.#leases.push(lease))
      await sleep(200)
    }
    for (let index = 1; index <= 5; index += 1)
      this.#repeat(
        this.createClient(`worker-${index}`, 4100 + index),
        () => 'ledger:close',
        2500,
        1500,
      )
    for (let index = 1; index <= 4; index += 1)
      this.#repeat(
        this.createClient(`api-${index}`, 810 + index),
        (iteration) => `order:${(iteration * 7 + index * 13) % 40}`,
        900,
        300,
      )
    this.#repeat(
      this.createClient('vm-3', 77, 'reindex v12'),
      () => 'search/reindex',
      30_000,
      25_000,
    )
    for (const [index, version] of ['12.20-1', '12.20-2', '12.20-3'].entries())
      this.#repeat(
        this.createClient(`ci-${7 + index}`, 310 + index, `release ${version}`),
        () => 'deploy/api',
        24_000,
        40_000,
      )
    for (let index = 1; index <= 3; index += 1) {
      const gpu = this.createClient(`gpu-${index}`, 6000 + index).locks.semaphore('gpu', 2)
      void this.#runForever(() => gpu.run({ wait: '10m' }, () => sleep(17_000 + index * 3000)))
    }
    const importing = this.createClient('ci-9', 4470, 'import')
    await hold(importing, 'import/customers', '15s')
    await sleep(20_000)
    importing.crash()
    await sleep(5000)
    this.#repeat(this.createClient('ci-4', 4471, 'import'), () => 'import/customers', 600_000, 0)
    const closing = this.createClient('worker-7', 4121, 'month-end')
    await hold(closing, 'billing/month-end', '40s')
    for (const name of ['payout:eu', 'mail:digest']) await hold(closing, name, '40s')
    for (const [index, host] of ['worker-3', 'worker-9', 'api-2'].entries()) {
      await sleep(6000)
      void hold(this.createClient(host, 5000 + index), 'billing/month-end').catch(() => {})
    }
    await sleep(25_000)
    closing.crash()
  }

  /** Holds a name again and again. */
  #repeat(
    { locks }: DemoClient,
    getName: (iteration: number) => string,
    holdMs: number,
    pauseMs: number,
  ): void {
    let iteration = 0
    void this.#runForever(async () => {
      await locks.run(getName((iteration += 1)), { wait: '10m' }, () =>
        sleep(holdMs * (0.7 + ((iteration * 37) % 60) / 100)),
      )
      await sleep(pauseMs)
    })
  }

  async #runForever(fn: () => Promise<unknown>): Promise<void> {
    for (;;) await fn().catch(() => sleep(1000))
  }
}

/**
 * Writes a history file for the previous 24 hours: a quiet day, a backup at midnight, and one lost
 * lease.
 */
export function writeDemoHistory(file: string, now = Date.now()): void {
  const history = new History(now - DAY_MS, file)
  const [lostAt, process] = [now - 5 * 60 * MINUTE_MS, 'worker-2 pid 880 (import)']
  // The last minutes are real.
  for (let at = now - DAY_MS + MINUTE_MS; at < now - 20 * MINUTE_MS; at += MINUTE_MS) {
    const minute = Math.floor(at / MINUTE_MS)
    const waiterCount =
      9 * Math.exp(-(((at - lostAt) / MINUTE_MS / 25) ** 2)) +
      4 * Math.exp(-(((at - now) / MINUTE_MS / 90) ** 2))
    for (const [index, key] of [
      'lock import/customers',
      'lock search/reindex',
      'lock deploy/api',
    ].entries()) {
      if ((minute + index * 5) % 17 !== 0) continue
      const hold = {
        key,
        owner: `ci-${(minute % 4) + 5} pid ${4000 + index} (nightly)`,
        fencingToken: `${minute}${index}`,
      }
      const to = at + 3 * MINUTE_MS
      history.add({
        hold: { ...hold, from: at, to, waitedMs: (minute % 5) * 400, end: 'released' },
      })
    }
    history.recordPollAndFlush(
      at,
      Math.round(waiterCount + 1.2 + Math.sin(minute / 70) + ((minute * 7) % 5) / 4),
    )
  }
  const hold = {
    key: 'lock payout:eu',
    owner: process,
    fencingToken: '1',
    from: lostAt - 9 * MINUTE_MS,
    to: lostAt,
  }
  history.add({ hold: { ...hold, waitedMs: 0, end: 'lost' } })
  history.add({
    event: {
      at: lostAt,
      tag: 'lost',
      key: hold.key,
      text: `${process} did not renew for 30 s.`,
      process,
    },
  })
  history.recordPollAndFlush(now, 0)
}
