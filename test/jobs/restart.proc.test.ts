/** A started job whose server restarts without its data. Each backend gives another sign of that. */

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { connect } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { DAILY } from '../harness/helpers/jobs.ts'
import { until } from '../harness/helpers/until.ts'
import { Etcd } from '../harness/servers/etcd.ts'
import { RedisServer } from '../harness/servers/redis.ts'

const SERVERS = {
  async redis() {
    const server = closeAfterTest(await RedisServer.start())
    return { url: server.url, restartEmpty: () => server.kill().then(() => server.start()) }
  },
  async etcd() {
    const emptyDirectory = mkdtempSync(join(tmpdir(), 'holdfast-etcd-'))
    onTestFinished(() => rmSync(emptyDirectory, { recursive: true, force: true }))
    const etcd = closeAfterTest(await Etcd.start())
    const member = etcd.members[0]!
    const restartEmpty = async (): Promise<void> => {
      await member.kill()
      member.launch('--data-dir', emptyDirectory)
      await etcd.waitUntilHealthy()
    }
    return { url: `etcd://127.0.0.1:${member.port}`, restartEmpty }
  },
}

test.for(Object.entries(SERVERS))(
  '%s: the replica restores the success and the pause before its own poll of five minutes',
  async ([, startServer]) => {
    const { url, restartEmpty } = await startServer()
    const replica = closeAfterTest(connect(url))
    const job = replica.job('report', DAILY, () => {}).start({ immediately: true })
    const { admin } = closeAfterTest(connect(url))
    const inspect = () => admin.inspectJob('report')
    await until(async () => {
      const status = await inspect()
      return status?.lastSuccess !== undefined && !status.currentRun
    }, 'the first run')
    await admin.pauseJob('report', { reason: 'provider outage' })
    // The replica's own call reads the pause.
    expect(await job.run()).toMatchObject({ status: 'paused' })
    const { lastSuccess, pause } = (await inspect())!
    await restartEmpty()
    await until(async () => (await inspect())?.lastSuccess !== undefined, 'the return of the job')
    expect(await inspect()).toMatchObject({ lastSuccess, pause })
    expect(await admin.resumeJob('report')).toBe(true)
    await job.stop()
  },
)
