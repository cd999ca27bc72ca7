/** The primary of a PostgreSQL database dies, and its standby takes over at the same address. */
import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import { describe, expect, onTestFinished, test } from 'vitest'
import { TcpProxy } from '../../../harness/proxies/tcp-proxy.ts'
import { postgresCondition } from '../../../src/fencing/index.ts'
import { connect } from '../../../harness/connect.ts'
import { DatabaseServer, POSTGRES, postgresStandby } from '../../../harness/servers/database.ts'
import { closeAfterTest } from '../../helpers/cleanup.ts'
import { expectMutualExclusion } from '../../helpers/mutual-exclusion.ts'

const address = (port: number): string => `postgres://test@127.0.0.1:${port}/postgres`

async function ask(port: number, query: string | pg.QueryConfig): Promise<unknown[]> {
  const client = new pg.Client(address(port))
  await client.connect()
  try {
    return (await client.query(query)).rows
  } finally {
    await client.end()
  }
}

interface Pair {
  readonly primary: DatabaseServer
  readonly standby: DatabaseServer
  /** The proxy between the primary and the standby. */
  readonly between: TcpProxy
  /** The URL of both servers. A failover does not change it. */
  readonly url: string
  /** The primary dies, and the address leads to the standby, which is no primary yet. */
  die(): Promise<void>
  failOver(): Promise<void>
}

async function pair(): Promise<Pair> {
  const primary = await DatabaseServer.start(POSTGRES)
  const between = await TcpProxy.start(primary.port)
  const standby = await DatabaseServer.start(postgresStandby(between.port))
  const front = await TcpProxy.start(primary.port)
  const ended: Promise<void>[] = []
  const die = async (): Promise<void> => {
    ended.push(primary.end())
    await ended[0]
    front.redirect(standby.port)
  }
  const failOver = async (): Promise<void> => {
    await die()
    await ask(standby.port, 'SELECT pg_promote()')
  }
  onTestFinished(async () => {
    await Promise.all([front.end(), between.end(), standby.end(), ended[0] ?? primary.end()])
  })
  return { primary, standby, between, url: address(front.port), die, failOver }
}

describe.skipIf(DatabaseServer.isMissing(POSTGRES))('a failover of postgres', () => {
  test('a standby that lags does not report a held lock as released', async () => {
    const { primary, standby, between } = await pair()
    const locks = closeAfterTest(connect(address(primary.port)))
    const onStandby = closeAfterTest(connect(address(standby.port)))
    await locks.run('schema', () => {})
    await expect.poll(() => ask(standby.port, 'TABLE holdfast.names')).toHaveLength(1)
    between.blackhole()
    await locks.acquire('unseen')
    await expect(onStandby.requestRelease('unseen')).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  })

  test('to a synchronous standby, under load: two never hold, and all go on', async () => {
    const { primary, url, failOver } = await pair()
    await ask(primary.port, "ALTER SYSTEM SET synchronous_standby_names = '*'")
    await ask(primary.port, 'SELECT pg_reload_conf()')
    await expectMutualExclusion(() => url, failOver, '3s')
  })

  test('the address leads to a standby for some seconds: who waits, and who wants to lead, gets through', async () => {
    const { standby, url, die } = await pair()
    const [holder, waiter, candidate] = [connect(url), connect(url), connect(url)]
    onTestFinished(() =>
      Promise.all([holder, waiter, candidate].map((each) => each.close())).then(() => {}),
    )
    const [lease, lead] = [
      await holder.acquire('import'),
      await holder.election('poller').acquire(),
    ]
    const waits = waiter.acquire('import', { wait: '10m' })
    const leads = candidate.elect('poller').next()
    await expect.poll(async () => (await holder.inspect('import'))?.waiters.length).toBe(1)
    await die()
    // By then, each of them has asked the standby.
    await sleep(5000)
    await ask(standby.port, 'SELECT pg_promote()')
    await lease.release()
    await lead.release()
    expect((await waits).state).toBe('held')
    expect((await leads).value?.state).toBe('held')
  })

  test('to a standby that has not heard of a release: the client sends it again', async () => {
    const { standby, between, url, failOver } = await pair()
    const [locks, others] = [connect(url, { ttl: '1h' }), connect(url)]
    onTestFinished(() => Promise.all([locks.close(), others.close()]).then(() => {}))
    const lease = await locks.acquire('account')
    const held = (): Promise<unknown[]> =>
      ask(standby.port, 'SELECT FROM holdfast.names WHERE holder_count = 1').catch(() => [])
    await expect.poll(held).toHaveLength(1)
    between.blackhole()
    expect(await lease.release()).toBe('released')
    await failOver()
    expect((await others.acquire('account', { wait: '20s' })).state).toBe('held')
  })

  test('close() and a release by token wait for a synchronous standby', async () => {
    const { primary, between, url } = await pair()
    await ask(primary.port, "ALTER SYSTEM SET synchronous_standby_names = '*'")
    await ask(primary.port, 'SELECT pg_reload_conf()')
    const [locks, others] = [0, 1].map(() => connect(url, { requestTimeoutMs: 60_000 }))
    onTestFinished(() => others!.close())
    const lease = await locks!.acquire('account')
    const { token } = await others!.acquire('seat', { detached: true, ttl: '1h' })
    between.blackhole()
    expect(await lease.release()).toBe('released')
    const calls = Promise.all([locks!.close(), others!.release('seat', token)])
    const waiting = (): Promise<unknown[]> =>
      ask(primary.port, "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
    await expect.poll(waiting).toHaveLength(2)
    between.heal()
    expect(await calls).toEqual([undefined, true])
  })

  test('to a standby that has not heard of a grant: its holder is told, and its guarded write is refused', async () => {
    const { standby, between, url, failOver } = await pair()
    const front = Number(new URL(url).port)
    const wire = await TcpProxy.start(front)
    onTestFinished(() => wire.end())
    const locks = connect(address(wire.port), { requestTimeoutMs: 10_000 })
    const others = connect(url, { requestTimeoutMs: 10_000 })
    onTestFinished(() => Promise.all([locks.close(), others.close()]).then(() => {}))
    // This first lock creates the schema, which the standby must know.
    await locks.run('first', () => {})
    const known = (): Promise<unknown[]> =>
      ask(standby.port, 'SELECT FROM holdfast.names').catch(() => [])
    await expect.poll(known).toHaveLength(1)
    between.blackhole()
    const lease = await locks.acquire('account', { ttl: '1h' })
    const condition = postgresCondition(lease)
    // The holder must not notice the failover before its guarded write is refused.
    wire.blackhole()
    await failOver()
    const next = await others.acquire('account', { wait: '1m' })
    expect(next.fencingToken).toBeGreaterThan(lease.fencingToken)
    await expect(ask(front, condition)).rejects.toMatchObject({ code: 'HF001' })
    wire.heal()
    await expect(lease.renew()).rejects.toMatchObject({ code: 'LEASE_LOST' })
    await next.release()
  })
})
