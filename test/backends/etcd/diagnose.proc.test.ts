/** The findings of `diagnose` that depend on the state of a real server. */

import { expect, test } from 'vitest'
import { EtcdBackend } from '../../../src/backends/etcd/backend.ts'
import { EtcdClient } from '../../../src/backends/etcd/grpc/client.ts'
import {
  type EtcdConnectionFactory,
  openConnection,
} from '../../../src/backends/etcd/grpc/connection.ts'
import { EtcdError, GRPC_STATUS } from '../../../src/backends/etcd/grpc/errors.ts'
import { expectLock, extract, getCommands, runEtcdctlCommand } from '../../docs/advice/helpers.ts'
import { connect as connectBackend } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { Etcd, LONG_TIMEOUT, connectWithLongTimeout } from '../../harness/servers/etcd.ts'

async function diagnose(url: string, check: string) {
  return (await closeAfterTest(connectWithLongTimeout(url)).admin.diagnose()).filter(
    (finding) => finding.check === check,
  )
}

test('a long history without compaction gets a warning, until the advice is followed', async () => {
  const etcd = closeAfterTest(await Etcd.start())
  const { endpoints, members } = etcd
  const url = endpoints[0]!.replace('http', 'etcd')
  const admin = closeAfterTest(new EtcdClient({ endpoints }))
  expect(await diagnose(url, 'compaction')).toMatchObject([{ severity: 'ok' }])
  const write = async (): Promise<void> => {
    for (let count = 0; count < 100; count += 1) await admin.call('Put', { key: Buffer.from('k') })
  }
  await Promise.all(Array.from({ length: 100 }, write))
  const [warning] = await diagnose(url, 'compaction')
  expect(warning).toMatchObject({ severity: 'warning' })
  await runEtcdctlCommand(getCommands(warning!.message)[0]!, endpoints)
  // Another application's watch that is a little behind can still resume.
  await admin.call('Range', { key: Buffer.from('k'), revision: 9500 })
  await members[0]!.kill('SIGTERM')
  members[0]!.launch(extract(warning!.message, /start etcd with (--[^ ,]+)/))
  await etcd.waitUntilHealthy()
  expect(await diagnose(url, 'compaction')).toMatchObject([{ severity: 'ok' }])
  await expectLock(url)
})

test('a lost quorum is named by the diagnosis, and by the error of a new client', async () => {
  const { members, endpoints } = closeAfterTest(await Etcd.start(3))
  await Promise.all(members.slice(1).map((member) => member.kill()))
  const survivor = closeAfterTest(new EtcdClient({ endpoints: endpoints.slice(0, 1) }))
  await expect.poll(async () => (await survivor.call('Status', {})).leader).toBe(0n)
  const url = `etcd://${members.map(({ port }) => `127.0.0.1:${port}`).join(',')}`

  // A client reconnects seven times before it reports the missing leader. On a busy machine, the
  // default request timeout would end first.
  const connect = () => closeAfterTest(connectWithLongTimeout(url))

  const diagnostics = await connect().admin.diagnose()
  const errors = diagnostics.filter(({ severity }) => severity === 'error')
  expect(errors).toMatchObject([
    { check: 'leader availability', message: expect.stringContaining('quorum') },
  ])
  const command = `${getCommands(errors[0]!.message)[0]} --command-timeout=8s || true`
  const [report] = await Promise.all([
    runEtcdctlCommand(command, endpoints),
    expect(connect().acquire('a', { wait: '20s' })).rejects.toThrow(/quorum|no leader/),
    expect(connect().ping({ timeout: '1m' })).rejects.toThrow(/quorum|no leader/),
  ])
  const failed = members.filter(({ endpoint }) => !report.includes(endpoint))
  expect(failed).toEqual(members.slice(1))
  for (const member of failed) member.launch()
  await expectLock(url)
})

test('a missing permission for lockPrefix is reported with the command that grants it', async () => {
  const etcd = closeAfterTest(await Etcd.start(1, { args: ['--bcrypt-cost=4'] }))
  const setup = [
    'user add root:root',
    'user grant-role root root',
    'role add app',
    'role grant-permission app readwrite holdfast/ --prefix',
    'role grant-permission app read /locks/ --prefix',
    'user add app:secret',
    'user grant-role app app',
    'auth enable',
  ]
  for (const command of setup) await etcd.etcdctl(command.split(' '))
  const url = `etcd://app:secret@127.0.0.1:${etcd.members[0]!.port}?lockPrefix=/locks/`
  const [problem, ...otherFindings] = await diagnose(url, 'permissions')
  expect([problem, ...otherFindings]).toMatchObject([{ severity: 'error' }])
  const unauthorized = closeAfterTest(connectWithLongTimeout(url.replace('/locks/', '/other/')))
  await expect(Array.fromAsync(unauthorized.admin.list())).rejects.toMatchObject({
    code: 'PERMISSION_DENIED',
  })
  const command = problem!.message.split('run: etcdctl ')[1]!.replace('ROLE', 'app')
  await etcd.etcdctl(['--user=root:root', ...command.split(' ')])
  expect(await diagnose(url, 'permissions')).not.toContainEqual(problem)
  await closeAfterTest(connectWithLongTimeout(url)).run('deploy', () => {})
})

test('if only root may read the status, as in etcd 3.6.11, the other checks still run', async () => {
  const { endpoints } = closeAfterTest(await Etcd.start())
  let hasLeader = true
  const connectionFactory: EtcdConnectionFactory = async (...args) => {
    const connection = await openConnection(...args)
    return {
      endpoint: connection.endpoint,
      watch: (listener) => connection.watch(listener),
      async call(method, requests) {
        if (method === 'Status')
          throw new EtcdError(GRPC_STATUS.permissionDenied, 'etcdserver: permission denied')
        if (!hasLeader) throw new EtcdError(GRPC_STATUS.unavailable, 'etcdserver: no leader')
        return connection.call(method, requests)
      },
    }
  }
  const backend = new EtcdBackend(new EtcdClient({ endpoints }, { connectionFactory }))
  const { admin } = closeAfterTest(connectBackend(backend, LONG_TIMEOUT))
  const findings = await admin.diagnose()
  expect(findings.filter(({ severity }) => severity === 'error')).toEqual([])
  expect(findings.map(({ check }) => check)).toEqual(
    expect.arrayContaining(['latency', 'namespace', 'leader', 'compaction']),
  )
  expect(findings.find(({ check }) => check === 'version')).toMatchObject({
    severity: 'warning',
    message: expect.stringContaining('3.6.9'),
  })
  hasLeader = false
  expect(await backend.diagnose()).toContainEqual(
    expect.objectContaining({ severity: 'error', check: 'leader availability' }),
  )
})
