/** A shop with hung handlers, a crashed worker and a failing job. */

import { setTimeout as sleep } from 'node:timers/promises'
import { connect, type Locks } from '../../src/index.ts'
import { realRuntime } from '../../src/runtime/runtime.ts'

const hang = (): Promise<never> => new Promise(() => {})
const ignore = (): void => {}

/** Builds up the incident over 80 s. It then continues until this process exits. */
export async function startDemoWorkload(url: string): Promise<void> {
  const crashedHosts = new Set<string>()
  const connectAs = (host: string, pid: number): Locks => {
    const after: typeof realRuntime.after = (ms, fn) =>
      realRuntime.after(ms, () => (crashedHosts.has(host) ? undefined : fn()))
    const runtime = { ...realRuntime, after, identity: { host, pid, user: 'app' } }
    return connect(url, { runtime, logger: { warn: ignore, debug: ignore } })
  }
  const web = [
    connectAs('web-1', 2214),
    connectAs('web-2', 1873),
    connectAs('web-3', 2040),
  ] as const
  const worker = connectAs('worker-1', 912)

  void web[1].run('order:48213', { label: 'POST /orders/:id/pay' }, hang)
  for (const locks of web) locks.election('scheduler').campaign({ onStartedLeading() {} })
  await worker
    .job('send-invoices', { cron: '* * * * *' }, () => sleep(1200))
    .start()
    .run()
  await worker.job('sync-prices', { cron: '0 * * * *' }, () => sleep(400)).run()
  await worker.admin.pauseJob('sync-prices', { reason: 'supplier outage' })
  await sleep(10_000)
  void web[0].run('cart:9917', { label: 'POST /cart/merge' }, hang)
  await sleep(15_000)
  void worker.run('search:reindex', { maxHold: '2h', label: 'full reindex' }, hang)
  await sleep(15_000)
  void connectAs('worker-7', 4121).run('payout:eu', { ttl: '70s', label: 'SEPA batch' }, hang)
  await sleep(5000)
  crashedHosts.add('worker-7')
  const deploy = { detached: true, ttl: '45m', label: 'release 2.31' } as const
  await connectAs('ci-4', 4470).acquire('deploy:production', deploy)
  const daily = { cron: '30 2 * * *', timeZone: 'Europe/Berlin', storeErrorMessage: true }
  await worker
    .job('daily-report', daily, () => Promise.reject(new TypeError('fetch failed')))
    .run()
    .catch(ignore)
  await sleep(15_000)
  for (const locks of [...web, web[0]]) {
    void locks.run('order:48213', { label: 'GET /orders/:id' }, ignore)
    void worker.semaphore('pdf-render', 3).run({ label: 'invoice PDF' }, hang)
    await sleep(5000)
  }
}
