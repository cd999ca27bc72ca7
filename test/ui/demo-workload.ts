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
class Program {
  readonly locks: Locks
  #isDead = false

  constructor(url: string, host: string, pid: number, label?: string) {
    const after: typeof realRuntime.after = (ms, act) =>
      realRuntime.after(ms, () => (this.#isDead ? undefined : act()))
    const runtime = { ...realRuntime, after, identity: { host, pid, user: 'app' } }
    this.locks = connect(url, { runtime, ...(label === undefined ? {} : { label }) })
  }

  /** Simulates a crash by stopping all renewals. */
  die(): void {
    this.#isDead = true
  }
}

export class Evening {
  readonly #url: string
  readonly #programs: Program[] = []
  /** Keeps leases reachable, because a garbage-collected lease causes a warning. */
  readonly #leases: unknown[] = []

  constructor(url: string) {
    this.#url = url
  }

  program(host: string, pid: number, label?: string): Program {
    const program = new Program(this.#url, host, pid, label)
    this.#programs.push(program)
    return program
  }

  /** Starts the workload over 90 s. The last holder of `billing/month-end` crashes. */
  async begin(): Promise<void> {
    const hold = async ({ locks }: Program, name: string, ttl?: Duration): Promise<void> => {
      this.#leases.push(await locks.acquire(name, { wait: '10m', ...(ttl && { ttl }) }))
    }
    const [db, cron] = [
      this.program('db-1', 912, 'pg_basebackup'),
      this.program('cron-1', 5210, 'nightly'),
    ]
    await cron.locks.job('report/daily', { every: '1d' }, () => sleep(2000)).run()
    await hold(db, 'snapshot')
    void cron.locks
      .run('backup/main', () => cron.locks.run('snapshot', { wait: '10m' }, () => {}))
      .catch(() => {})
    for (const [at, host] of ['web-3', 'web-1', 'web-2'].entries()) {
      const election = this.program(host, 2040 + at).locks.election('scheduler')
      void election.acquire().then((lease) => this.#leases.push(lease))
      await sleep(200)
    }
    for (let at = 1; at <= 5; at += 1)
      this.#repeat(this.program(`worker-${at}`, 4100 + at), () => 'ledger:close', 2500, 1500)
    for (let at = 1; at <= 4; at += 1)
      this.#repeat(
        this.program(`api-${at}`, 810 + at),
        (turn) => `order:${(turn * 7 + at * 13) % 40}`,
        900,
        300,
      )
    this.#repeat(this.program('vm-3', 77, 'reindex v12'), () => 'search/reindex', 30_000, 25_000)
    for (const [at, version] of ['12.20-1', '12.20-2', '12.20-3'].entries())
      this.#repeat(
        this.program(`ci-${7 + at}`, 310 + at, `release ${version}`),
        () => 'deploy/api',
        24_000,
        40_000,
      )
    for (let at = 1; at <= 3; at += 1) {
      const gpu = this.program(`gpu-${at}`, 6000 + at).locks.semaphore('gpu', 2)
      void this.#during(() => gpu.run({ wait: '10m' }, () => sleep(17_000 + at * 3000)))
    }
    const importing = this.program('ci-9', 4470, 'import')
    await hold(importing, 'import/customers', '15s')
    await sleep(20_000)
    importing.die()
    await sleep(5000)
    this.#repeat(this.program('ci-4', 4471, 'import'), () => 'import/customers', 600_000, 0)
    const closing = this.program('worker-7', 4121, 'month-end')
    await hold(closing, 'billing/month-end', '40s')
    for (const name of ['payout:eu', 'mail:digest']) await hold(closing, name, '40s')
    for (const [at, host] of ['worker-3', 'worker-9', 'api-2'].entries()) {
      await sleep(6000)
      void hold(this.program(host, 5000 + at), 'billing/month-end').catch(() => {})
    }
    await sleep(25_000)
    closing.die()
  }

  /** Holds a name again and again. */
  #repeat(
    { locks }: Program,
    nameOf: (turn: number) => string,
    holdMs: number,
    pauseMs: number,
  ): void {
    let turn = 0
    void this.#during(async () => {
      await locks.run(nameOf((turn += 1)), { wait: '10m' }, () =>
        sleep(holdMs * (0.7 + ((turn * 37) % 60) / 100)),
      )
      await sleep(pauseMs)
    })
  }

  async #during(act: () => Promise<unknown>): Promise<void> {
    for (;;) await act().catch(() => sleep(1000))
  }
}

/**
 * Writes a history file for the previous 24 hours: a quiet day, a backup at midnight, and one lost
 * lease.
 */
export function dayBefore(file: string, now = Date.now()): void {
  const history = new History(now - DAY_MS, file)
  const [lost, process] = [now - 5 * 60 * MINUTE_MS, 'worker-2 pid 880 (import)']
  // The last minutes are real.
  for (let at = now - DAY_MS + MINUTE_MS; at < now - 20 * MINUTE_MS; at += MINUTE_MS) {
    const minute = Math.floor(at / MINUTE_MS)
    const crowd =
      9 * Math.exp(-(((at - lost) / MINUTE_MS / 25) ** 2)) +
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
      Math.round(crowd + 1.2 + Math.sin(minute / 70) + ((minute * 7) % 5) / 4),
    )
  }
  const hold = {
    key: 'lock payout:eu',
    owner: process,
    fencingToken: '1',
    from: lost - 9 * MINUTE_MS,
    to: lost,
  }
  history.add({ hold: { ...hold, waitedMs: 0, end: 'lost' } })
  history.add({
    event: {
      at: lost,
      tag: 'lost',
      key: hold.key,
      text: `${process} did not renew for 30 s.`,
      process,
    },
  })
  history.recordPollAndFlush(now, 0)
}
