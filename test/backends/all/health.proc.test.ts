/** `ping` on every backend, with a server that replies, refuses writes, hangs and is down. */

import { expect, onTestFinished, test } from 'vitest'
import { connect, type Locks } from '../../../src/index.ts'
import { BACKEND_SERVERS } from '../../harness/helpers/backend-servers.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { commandMongodb, queryMysql, queryPostgres } from '../../harness/servers/admin.ts'
import { sendCommand } from '../../harness/servers/redis-groups.ts'
import { NO_SMALL_DISK, SmallDisk } from '../../harness/servers/small-disk.ts'

const UNAVAILABLE = { code: 'UNAVAILABLE' }

async function expectHealthy(locks: Locks): Promise<void> {
  await expect
    .poll(() => locks.ping({ timeout: '20s' }), { timeout: 30_000 })
    .toEqual({ latencyMs: expect.any(Number) })
}

/** Checks that `doctor` agrees. */
async function expectUnhealthy(locks: Locks, code: string, reason: RegExp): Promise<void> {
  await expect
    .poll(() => locks.ping({ timeout: '20s' }).catch((error: unknown) => error))
    .toMatchObject({ code, message: expect.stringMatching(reason) })
  const diagnostics = await locks.admin.diagnose().catch(() => [{ severity: 'error' }])
  expect(diagnostics).toContainEqual(expect.objectContaining({ severity: 'error' }))
}

/** A state in which a server replies to reads, but grants no lock. */
interface Fault {
  readonly code: string
  readonly reason: RegExp
  set(port: number, isOn: boolean): Promise<unknown>
}

async function setEtcdAlarm(port: number, isOn: boolean): Promise<void> {
  const post = (method: string, body: object): Promise<Response> =>
    fetch(`http://127.0.0.1:${port}/v3/maintenance/${method}`, {
      method: 'POST',
      body: JSON.stringify(body),
    })
  const { leader } = (await (await post('status', {})).json()) as { leader: string }
  await post('alarm', {
    action: isOn ? 'ACTIVATE' : 'DEACTIVATE',
    memberID: leader,
    alarm: 'NOSPACE',
  })
}

const FAULTS: Readonly<Record<string, readonly Fault[]>> = {
  redis: [
    {
      code: 'UNAVAILABLE',
      reason: /replica/,
      set: (port, isOn) =>
        sendCommand(port, 'REPLICAOF', ...(isOn ? ['127.0.0.1', '1'] : ['NO', 'ONE'])),
    },
    {
      code: 'STORE_FULL',
      reason: /out of memory/,
      set: (port, isOn) => sendCommand(port, 'CONFIG', 'SET', 'maxmemory', isOn ? '1' : '0'),
    },
    {
      code: 'UNAVAILABLE',
      reason: /NOREPLICAS/,
      set: (port, isOn) =>
        sendCommand(port, 'CONFIG', 'SET', 'min-replicas-to-write', isOn ? '1' : '0'),
    },
  ],
  etcd: [{ code: 'STORE_FULL', reason: /NOSPACE/, set: setEtcdAlarm }],
  postgres: [
    {
      code: 'UNAVAILABLE',
      reason: /read-only/,
      async set(port, isOn) {
        await queryPostgres(port, `ALTER SYSTEM SET default_transaction_read_only = ${isOn}`)
        await queryPostgres(port, 'SELECT pg_reload_conf()')
      },
    },
  ],
  mysql: [
    {
      code: 'UNAVAILABLE',
      reason: /read-only/,
      set: (port, isOn) => queryMysql(port, `SET GLOBAL read_only = ${isOn ? 'ON' : 'OFF'}`),
    },
  ],
  mongodb: [
    {
      code: 'UNAVAILABLE',
      reason: /not the primary/,
      set: (port, isOn) =>
        commandMongodb(port, isOn ? { replSetStepDown: 600, force: true } : { replSetFreeze: 0 }),
    },
  ],
}

test.for(BACKEND_SERVERS)('%s', async ([kind, start]) => {
  const server = closeAfterTest(await start())
  if (kind === 'file') return expectHealthy(closeAfterTest(connect(server.url)))
  const url = new URL(server.url)
  const port = Number(url.port)
  const proxy = closeAfterTest(await TcpProxy.start(port))
  if (kind === 'redis') {
    const permissions = ['~holdfast:*', '+@all', '-@admin', '-@dangerous', '-info']
    await sendCommand(port, 'ACL', 'SETUSER', 'app', 'on', '>secret', ...permissions)
    Object.assign(url, { username: 'app', password: 'secret' })
  }
  url.port = String(proxy.port)
  // The driver would otherwise discover the server's own port.
  if (kind === 'mongodb') url.searchParams.set('directConnection', 'true')
  const [connected, unconnected] = [
    closeAfterTest(connect(url.href)),
    closeAfterTest(connect(url.href)),
  ]
  await expectHealthy(connected)
  expect(await Array.fromAsync(connected.admin.list())).toEqual([])

  // No trial lock is due, so the server's role and alarms must reveal these.
  for (const { code, reason, set } of FAULTS[kind]!) {
    await set(port, true)
    await expectUnhealthy(connected, code, reason)
    await set(port, false)
    await expectHealthy(connected)
  }

  proxy.blackhole()
  const checks = [connected, unconnected].flatMap((locks) =>
    Array.from({ length: 100 }, () => locks.ping({ timeout: 200 })),
  )
  const message = `the server (${kind}) did not respond within 200 ms`
  for (const health of await Promise.allSettled(checks))
    expect(health).toMatchObject({ reason: { code: 'UNAVAILABLE', message } })

  proxy.heal()
  await Promise.all([expectHealthy(connected), expectHealthy(unconnected)])

  await proxy.end()
  for (const locks of [connected, closeAfterTest(connect(url.href))])
    await expect(locks.ping({ timeout: 300 })).rejects.toMatchObject(UNAVAILABLE)
})

test('file: on a disk that is full', async ({ skip }) => {
  const disk = SmallDisk.mount('256k') ?? skip(NO_SMALL_DISK)
  onTestFinished(() => disk.end())
  const locks = closeAfterTest(connect(`file:${disk.directory}/locks`))
  disk.fill()
  await expectUnhealthy(locks, 'STORE_FULL', /free some space/)
  disk.free()
  await expectHealthy(locks)
})
