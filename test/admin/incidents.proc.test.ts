/** A drill with the client of the production guide: incidents show, and healthy traffic does not. */

import { once, setMaxListeners } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { assessJob, assessLocks } from '../../src/admin/status.ts'
import { needsAttention, type Status } from '../../src/admin/statuses.ts'
import type { Locks } from '../../src/index.ts'
import { connect } from '../harness/connect.ts'
import { BACKEND_SERVERS, type BackendServer } from '../harness/helpers/backend-servers.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { DAILY } from '../harness/helpers/jobs.ts'
import { PRODUCTION_OPTIONS } from '../harness/helpers/production-options.ts'
import { until } from '../harness/helpers/until.ts'

/** The status of the incident on each name. */
const INCIDENTS: Readonly<Record<string, Status>> = {
  hung: 'slow-holder',
  overloaded: 'overloaded',
  left: 'deadlock',
  right: 'deadlock',
  report: 'failing',
}

/** Returns the locks and jobs that need attention, as the dashboard and `ls` find them. */
async function readProblems({ admin }: Locks): Promise<{ name: string; status: Status }[]> {
  const locks = assessLocks(await Array.fromAsync(admin.list()))
  const jobs = (await Array.fromAsync(admin.listJobs())).map((job) => assessJob(job, locks))
  return [...locks, ...jobs].filter(({ status }) => needsAttention(status))
}

describe.each(BACKEND_SERVERS.filter(([name]) => /redis|etcd|postgres/.test(name)))(
  '%s',
  (_, start) => {
    let server: BackendServer
    beforeAll(async () => void (server = await start()))
    afterAll(() => server.end())

    function startReplicas(prefix: string): { replicas: [Locks, Locks]; warnings: unknown[] } {
      const warnings: unknown[] = []
      const logger = { warn: (...entry: unknown[]) => warnings.push(entry), debug() {} }
      const options = { ...PRODUCTION_OPTIONS, prefix, logger, requestTimeoutMs: 60_000 }
      const open = (): Locks => closeAfterTest(connect(server.url, options))
      return { replicas: [open(), open()], warnings }
    }

    test('healthy traffic needs no attention, and logs no warning', async () => {
      const { replicas, warnings } = startReplicas('healthy:')
      let runCount = 0
      for (const locks of replicas) {
        await locks.ping({ timeout: '1m' })
        locks.job('report', DAILY, () => void (runCount += 1)).start()
        locks.election('scheduler').campaign({ onStartedLeading() {} })
      }
      await replicas[0].admin.triggerJob('report')
      const problems: unknown[] = []
      // A holder reads the statuses while the other callers wait.
      const work = async () => void problems.push(...(await readProblems(replicas[0])))
      let roundCount = 0
      await until(async () => {
        const calls = [...replicas, ...replicas].flatMap((locks) => [
          locks.run('order', work),
          locks.semaphore('api', 2).run(work),
        ])
        await Promise.all(calls)
        return (roundCount += 1) >= 5 && runCount > 0
      }, 'five rounds of calls, and a run of the job')
      expect({ problems, warnings }).toEqual({ problems: [], warnings: [] })
    })

    test('each incident needs attention, with a status that names its cause', async () => {
      const [one, two] = startReplicas('incidents:').replicas
      const end = new AbortController()
      const ended = once(end.signal, 'abort')
      setMaxListeners(0, end.signal)
      onTestFinished(() => end.abort())
      const keepCalling = async (locks: Locks, name: string, work: () => Promise<unknown>) => {
        // These calls are meant to time out.
        while (!end.signal.aborted)
          await locks.run(name, { signal: end.signal }, work).catch(() => sleep(10))
      }
      const nest = (locks: Locks, outer: string, inner: string) =>
        keepCalling(locks, outer, async () => {
          await until(async () => (await locks.admin.inspect(inner)) !== undefined, inner)
          await locks.run(inner, { signal: end.signal }, () => {})
        })

      for (const locks of [one, two]) {
        void keepCalling(locks, 'hung', () => ended)
        for (let count = 0; count < 75; count += 1)
          void keepCalling(locks, 'overloaded', () => sleep(200))
      }
      void nest(one, 'left', 'right')
      void nest(two, 'right', 'left')
      one.job('report', DAILY, () => Promise.reject(new Error('no data'))).start()
      await one.admin.triggerJob('report')

      const unseen = new Map(Object.entries(INCIDENTS))
      await until(
        async () => {
          await sleep(250)
          for (const { name, status } of await readProblems(two))
            if (status === unseen.get(name)) unseen.delete(name)
          return unseen.size === 0
        },
        () => `the incidents on ${[...unseen.keys()].join(', ')}`,
      )
      expect([...unseen]).toEqual([])
    })
  },
)
