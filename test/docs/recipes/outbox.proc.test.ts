/** Runs the outbox recipe on two replicas, with the locks and the table on one PostgreSQL server. */

import { Pool } from 'pg'
import { describe, expect, test } from 'vitest'
import { connect } from '../../../src/index.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { Host, type Program } from '../../harness/helpers/host.ts'
import { until } from '../../harness/helpers/until.ts'
import { DatabaseServer, POSTGRES } from '../../harness/servers/database.ts'
import { readRecipe, readRecipeTable, replaceOnce, runRecipe } from './helpers/recipe.ts'

const RECIPE = readRecipe('outbox.ts')

/**
 * On the host `stalling`, message 2 hangs until SIGTERM, and ignores its signal. The timer keeps the
 * process alive, as a broker's connection does.
 */
const BROKER = `
  import { once } from 'node:events'
  setInterval(() => {}, 1000)
  export async function publish({ id }) {
    if (id === '2' && process.env.HOSTNAME === 'stalling') {
      const terminated = once(process, 'SIGTERM')
      console.log('hangs')
      await terminated
    }
    console.log('published', id)
  }`

const listPublished = ({ stdout }: Program): number[] =>
  [...stdout.matchAll(/published (\d+)/g)].map(([, id]) => Number(id))

/** Starts a leader on the host `leaderName`, and a follower. The outbox is empty. */
async function startService(leaderName: string, publishTimeoutMs = 600_000) {
  const server = closeAfterTest(await DatabaseServer.start(POSTGRES))
  const url = `postgres://test@127.0.0.1:${server.port}/postgres`
  const pool = closeAfterTest(new Pool({ connectionString: url }).on('error', () => {}))
  await pool.query(readRecipeTable('outbox.ts'))
  const { admin } = closeAfterTest(connect(url))
  const inspect = () => admin.inspect('outbox', { kind: 'election' })
  const startReplica = (name: string): Program =>
    runRecipe(new Host(name), replaceOnce(RECIPE, '10_000', String(publishTimeoutMs)), {
      app: BROKER,
      env: { DATABASE_URL: url },
    })
  const leader = startReplica(leaderName)
  await until(async () => (await inspect())?.holders.length === 1, 'a leader')
  const follower = startReplica('follower')
  await until(async () => (await inspect())?.waiterCount === 1, 'a follower')
  return {
    server,
    leader,
    follower,
    add: (...ids: number[]) => pool.query('INSERT INTO outbox SELECT unnest($1::int[])', [ids]),
    waitUntilDrained: () =>
      until(async () => (await pool.query('TABLE outbox')).rowCount === 0, 'an empty outbox'),
  }
}

async function terminate(...replicas: Program[]): Promise<void> {
  for (const replica of replicas) {
    expect(replica.isRunning, replica.stderr).toBe(true)
    replica.kill('SIGTERM')
    expect((await replica.ended).code, replica.stderr).toBe(0)
  }
}

describe.skipIf(DatabaseServer.isMissing(POSTGRES))('the outbox', () => {
  test('on SIGTERM, the leader finishes its message, and the follower sends the rest', async () => {
    const { leader, follower, add, waitUntilDrained } = await startService('stalling')
    await add(1, 2, 3)
    await leader.waitForStdout('hangs')
    await terminate(leader)
    await waitUntilDrained()
    await terminate(follower)
    expect([leader, follower].map(listPublished)).toEqual([[1, 2], [3]])
  })

  test('after a hung call, the follower takes over and retries the message', async () => {
    const { leader, follower, add, waitUntilDrained } = await startService('stalling', 500)
    await add(1, 2, 3)
    await waitUntilDrained()
    await terminate(follower)
    expect([leader, follower].map(listPublished)).toEqual([[1], [2, 3]])
    await terminate(leader)
  })

  test('both replicas survive a restart of the database, and publishing continues', async () => {
    const { server, leader, follower, add, waitUntilDrained } = await startService('healthy')
    await add(1)
    await waitUntilDrained()
    await server.kill()
    await until(() => leader.stderr.includes('HOLDFAST_'), 'a warning about the outage')
    await server.restart()
    await add(2, 3)
    await waitUntilDrained()
    await terminate(leader, follower)
    expect(new Set([leader, follower].flatMap(listPublished))).toEqual(new Set([1, 2, 3]))
  })
})
