/** Addresses that report the same cluster ID, and may still lead to separate clusters. */

import { describe, expect, test, vi } from 'vitest'
import { EtcdBackend } from '../../../../src/backends/etcd/backend.ts'
import { EtcdClient } from '../../../../src/backends/etcd/grpc/client.ts'
import { readHeader } from '../../../../src/backends/etcd/grpc/cluster-id.ts'
import {
  type EtcdConnectionFactory,
  openConnection,
} from '../../../../src/backends/etcd/grpc/connection.ts'
import type { Locks } from '../../../../src/index.ts'
import { realRuntime } from '../../../../src/runtime/runtime.ts'
import { readSnippet } from '../../../../tools/docs/pages.ts'
import { connect } from '../../../harness/connect.ts'
import { closeAfterTest } from '../../../harness/helpers/cleanup.ts'
import { HAS_LOOPBACK_RANGE, HostName } from '../../../harness/helpers/host-name.ts'
import { TcpProxy } from '../../../harness/proxies/tcp-proxy.ts'
import { Etcd, ETCD_DEFAULTS, LONG_TIMEOUT } from '../../../harness/servers/etcd.ts'
import { freePort } from '../../../harness/servers/free-port.ts'

const WAIT = { wait: '1m' } as const
const USER = { user: 'holdfast', password: 'secret' }
/** On a busy machine, a member could reply too late to be compared. */
const PATIENT_RUNTIME = {
  ...realRuntime,
  after: (ms: number, fire: () => void) => realRuntime.after(100 * ms, fire),
}

/** Starts servers with the same name and peer URL, from which etcd derives both of its IDs. */
async function startWithSameSettings(count: number): Promise<Etcd[]> {
  // A server without peers never dials this URL.
  const peer = `http://127.0.0.1:${await freePort()}`
  const args = [
    `--initial-advertise-peer-urls=${peer}`,
    `--initial-cluster=m1=${peer}`,
    '--bcrypt-cost=4',
  ]
  const start = async (): Promise<Etcd> => closeAfterTest(await Etcd.start(1, { args }))
  return Promise.all(Array.from({ length: count }, start))
}

async function addDocumentedUser(etcd: Etcd): Promise<void> {
  const lines = readSnippet('etcd-role').replaceAll('etcdctl ', '').split('\n')
  for (const line of [...lines, 'user add root:secret', 'user grant-role root root', 'auth enable'])
    await etcd.etcdctl(line.split(' '))
}

function createClient(endpoints: readonly string[], connectionFactory = openConnection) {
  const dependencies = { runtime: PATIENT_RUNTIME, connectionFactory }
  return closeAfterTest(new EtcdClient({ endpoints, ...USER }, dependencies))
}

function connectTo(endpoints: readonly string[]): Locks {
  return closeAfterTest(connect(new EtcdBackend(createClient(endpoints)), LONG_TIMEOUT))
}

async function readHeaders(endpoints: readonly string[]) {
  const closing = new AbortController()
  const read = async (url: string) =>
    (await readHeader(await openConnection(url, {}, () => {}, closing.signal)))!
  return Promise.all(endpoints.map(read)).finally(() => closing.abort())
}

const findErrors = async (locks: Locks) =>
  (await locks.admin.diagnose()).filter(({ severity }) => severity === 'error')

const describeRefusal = (count: number): string =>
  expect.stringMatching(`${count} different clusters.*same cluster ID but separate data`) as string

async function expectRefusal(endpoints: readonly string[], count: number): Promise<void> {
  const locks = connectTo(endpoints)
  const message = describeRefusal(count)
  await expect(locks.acquire('x', WAIT)).rejects.toMatchObject({ code: 'INVALID_CONFIG', message })
  expect(await findErrors(locks)).toEqual([{ severity: 'error', check: 'setup', message }])
}

async function expectOneHolder(endpoints: readonly string[]): Promise<void> {
  const [first, second] = [connectTo(endpoints), connectTo(endpoints)]
  await first.acquire('x', { ...WAIT, ttl: '2m' })
  expect(await second.tryAcquire('x')).toBeUndefined()
  expect(await findErrors(second)).toEqual([])
}

async function addAddress({ members }: Etcd): Promise<string> {
  return `http://127.0.0.1:${closeAfterTest(await TcpProxy.start(members[0]!.port)).port}`
}

describe('servers that have never joined', () => {
  test.each([
    ['none', 0],
    ['one', 1],
    ['all', 3],
  ])('are refused if %s of them have authentication', async (_, count) => {
    const servers = await startWithSameSettings(3)
    await Promise.all(servers.slice(0, count).map(addDocumentedUser))
    const endpoints = servers.flatMap((etcd) => etcd.endpoints)
    await expectRefusal(endpoints, 3)
    await expectOneHolder(endpoints.slice(0, 1))
  })

  test('are not called safe while one of them is down', async () => {
    const [first, second] = (await startWithSameSettings(2)) as [Etcd, Etcd]
    await second.members[0]!.kill()
    const findings = await connectTo([...first.endpoints, ...second.endpoints]).admin.diagnose()
    expect(findings.filter(({ check }) => check === 'members')).toMatchObject([
      { severity: 'warning', message: expect.stringContaining(`${second.endpoints[0]} is down`) },
    ])
  })

  test('are refused if the first two addresses lead to one of them', async () => {
    const [first, second] = (await startWithSameSettings(2)) as [Etcd, Etcd]
    await expectRefusal([...first.endpoints, await addAddress(first), ...second.endpoints], 2)
  })

  test.skipIf(!HAS_LOOPBACK_RANGE)('are refused behind one host name', async () => {
    const ports = (await startWithSameSettings(2)).map(({ members }) => members[0]!.port)
    await expectRefusal([`http://${closeAfterTest(await HostName.start(ports)).authority}`], 2)
  })
})

test.each(['without', 'with'])('one member with two addresses works %s a login', async (login) => {
  const [etcd] = (await startWithSameSettings(1)) as [Etcd]
  if (login === 'with') await addDocumentedUser(etcd)
  await expectOneHolder([...etcd.endpoints, await addAddress(etcd)])
})

test('one member with two addresses can still be read when its store is full', async () => {
  const etcd = closeAfterTest(await Etcd.start(1, { args: ['--quota-backend-bytes=1'] }))
  const locks = connectTo([...etcd.endpoints, await addAddress(etcd)])
  expect(await locks.admin.inspect('x')).toBeUndefined()
  await expect(locks.tryAcquire('x')).rejects.toMatchObject({ code: 'STORE_FULL' })
})

test('the members of one cluster get neither a login nor a lease from the check', async () => {
  const { endpoints } = closeAfterTest(await Etcd.start(3, ETCD_DEFAULTS))
  const methods: string[] = []
  const connectionFactory: EtcdConnectionFactory = async (...args) => {
    const connection = await openConnection(...args)
    const call = connection.call.bind(connection)
    vi.spyOn(connection, 'call').mockImplementation((method, ...rest) => {
      methods.push(method)
      return call(method, ...rest)
    })
    return connection
  }
  await createClient(endpoints, connectionFactory).call('Txn', {})
  expect(methods).toEqual(['Authenticate', 'Txn'])
  await expectOneHolder(endpoints)
})

test('former members of a cluster are refused after --force-new-cluster', async () => {
  const etcd = closeAfterTest(await Etcd.start(3))
  await Promise.all(etcd.members.map((member) => member.kill()))
  const [members, endpoints] = [etcd.members.slice(0, 2), etcd.endpoints.slice(0, 2)]
  // The peers must not reach each other, because a member exits if it learns of its removal.
  const isolate = async () => `--listen-peer-urls=http://127.0.0.1:${await freePort()}`
  for (const member of members) member.launch('--force-new-cluster', await isolate())
  await etcd.waitUntilHealthy(members)
  const [first, second] = await readHeaders(endpoints)
  expect(first!.clusterId).toBe(second!.clusterId)
  expect(first!.memberId).not.toBe(second!.memberId)
  // While their terms are equal, only `diagnose` can tell.
  expect(await findErrors(connectTo(endpoints))).toMatchObject([{ message: describeRefusal(2) }])

  // A restart begins a new term.
  const ahead = members[first!.raftTerm >= second!.raftTerm ? 0 : 1]!
  await ahead.kill('SIGTERM')
  ahead.launch(await isolate())
  await etcd.waitUntilHealthy(members)
  await expectRefusal(endpoints, 2)
})
