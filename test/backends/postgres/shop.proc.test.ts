/** A service whose locks and data share one server, across a restart of that server. */

import { fileURLToPath } from 'node:url'
import pg from 'pg'
import { expect, onTestFinished, test } from 'vitest'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { WorkerProcess } from '../../harness/processes/worker-process.ts'
import { DatabaseServer, POSTGRES } from '../../harness/servers/database.ts'

const NOT_NULL_VIOLATION = '23502'

test.skipIf(DatabaseServer.isMissing(POSTGRES))(
  'no replica exits, no released hold stays, and the job and the leader go on',
  async () => {
    const server = closeAfterTest(await DatabaseServer.start(POSTGRES))
    const url = `postgres://test@127.0.0.1:${server.port}/postgres`
    const pool = closeAfterTest(new pg.Pool({ connectionString: url }).on('error', () => {}))
    await pool.query('CREATE TABLE events (kind text NOT NULL)')
    const argv = [
      process.execPath,
      fileURLToPath(new URL('./shop-replica.ts', import.meta.url)),
      url,
    ]
    const replicas = ['a', 'b'].map((name) => new WorkerProcess({ name, argv }, () => {}))
    onTestFinished(async () => void (await Promise.all(replicas.map((each) => each.kill()))))
    await Promise.all(replicas.map(({ ready }) => ready))
    const callEach = <T>(command: string, args: readonly unknown[] = []): Promise<T[]> =>
      Promise.all(replicas.map((each, index) => each.call<T>(command, args[index])))
    const expectBackgroundWork = async (): Promise<void> => {
      await pool.query('DELETE FROM events')
      const listKinds = async () =>
        (await pool.query('SELECT DISTINCT kind FROM events ORDER BY 1')).rows
      await expect
        .poll(listKinds, { timeout: 120_000 })
        .toEqual([{ kind: 'job' }, { kind: 'leader' }])
    }
    await expectBackgroundWork()
    const holds = await callEach('hold', ['seat:1', 'seat:2'])

    await server.stop('SIGINT')
    const calls = Promise.all([
      callEach('release', holds.toReversed()),
      callEach('hold', ['seat:3', 'seat:4']),
      callEach('sell'),
    ])
    await expect
      .poll(async () => Math.max(...(await callEach<number>('countLeaderErrors'))))
      .toBeGreaterThan(0)
    await expect(replicas[0]!.call('write', 'sale')).rejects.toMatchObject({ code: 'UNAVAILABLE' })
    await server.restart()

    expect((await calls)[0]).toEqual([true, true])
    const { admin } = closeAfterTest(connect(url, { requestTimeoutMs: 60_000 }))
    expect((await Array.fromAsync(admin.list('seat:'), ({ name }) => name)).sort()).toEqual([
      'seat:3',
      'seat:4',
    ])
    expect((await pool.query("SELECT FROM events WHERE kind = 'sale'")).rowCount).toBe(2)
    await expect(replicas[0]!.call('write', null)).rejects.toMatchObject({
      code: NOT_NULL_VIOLATION,
    })
    await expectBackgroundWork()
    expect(replicas.map(({ isAlive }) => isAlive)).toEqual([true, true])
  },
)
