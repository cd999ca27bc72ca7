/** Follows the advice of the etcd backend's messages. */

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'vitest'
import { EtcdClient } from '../../../src/backends/etcd/grpc/client.ts'
import { closeAfterFile } from '../../harness/helpers/cleanup.ts'
import { CliProcess } from '../../harness/helpers/cli.ts'
import { createCertificates } from '../../harness/servers/certificates.ts'
import { ETCD_DEFAULTS, Etcd } from '../../harness/servers/etcd.ts'
import {
  expectFixed,
  expectLock,
  extract,
  getCommands,
  readError,
  readFinding,
  runEtcdctlCommand,
  withLocks,
} from './helpers.ts'

const QUOTA_BYTES = 1_000_000
const SMALL_QUOTA = `--quota-backend-bytes=${QUOTA_BYTES}`
const ENABLE_AUTH = ['user add root:secret', 'user grant-role root root', 'auth enable']

const shared = closeAfterFile(await Etcd.start())

function getUrl({ members }: Etcd, credentials = ''): string {
  return `etcd://${credentials}${members.map(({ port }) => `127.0.0.1:${port}`).join()}`
}

/** Writes until the store is full. Compaction frees the space only if `getKey` repeats a key. */
async function fill({ endpoints }: Etcd, getKey: (index: number) => string): Promise<void> {
  const admin = new EtcdClient({ endpoints })
  const value = Buffer.alloc(QUOTA_BYTES / 20)
  try {
    for (let index = 0; ; index += 1)
      await admin.call('Put', { key: Buffer.from(getKey(index)), value })
  } catch (error) {
    if (!String(error).includes('database space exceeded')) throw error
  } finally {
    admin.close()
  }
}

test.concurrent('a full cluster: the commands of the error and of doctor', async (context) => {
  const args = [...ETCD_DEFAULTS.args!, SMALL_QUOTA, '--bcrypt-cost=4']
  const etcd = await Etcd.start(3, { args })
  context.onTestFinished(() => etcd.end())
  await fill(etcd, () => 'filler')
  const { stdout } = await new CliProcess(['doctor', '--url', getUrl(etcd)]).ended
  for (const command of [
    'role add shop',
    'role grant-permission shop readwrite shop/ --prefix',
    'user add app:secret',
    'user grant-role app shop',
    ...ENABLE_AUTH,
  ])
    await etcd.etcdctl(command.split(' '))
  const url = `${getUrl(etcd, 'app:secret@')}?keyPrefix=shop/`
  const message = await readError(url, 'database space exceeded')
  const commands = getCommands(message)
  context.expect(new Set(getCommands(stdout))).toEqual(new Set(commands))

  const login = extract(message, /with (\S+) in the environment/).replace('PASSWORD', 'secret')
  // By default, etcdctl knows only one member.
  for (const command of commands)
    await runEtcdctlCommand(`export ${login}; ${command}`, etcd.endpoints.slice(0, 1))
  for (const { port } of etcd.members)
    await expectLock(`etcd://app:secret@127.0.0.1:${port}?keyPrefix=shop/`)
  await expectFixed(url, 'NOSPACE')
})

test.concurrent('a store that is full of live data: a larger quota', async (context) => {
  const etcd = await Etcd.start(1, { args: [SMALL_QUOTA] })
  context.onTestFinished(() => etcd.end())
  await fill(etcd, String)
  const message = await readError(getUrl(etcd), 'database space exceeded')
  await etcd.members[0]!.kill('SIGTERM')
  etcd.members[0]!.launch(`${extract(message, /raise (--[\w-]+)/)}=${QUOTA_BYTES * 100}`)
  const disarm = getCommands(message).at(-1)!
  await runEtcdctlCommand(`${disarm} --dial-timeout=60s --command-timeout=60s`, etcd.endpoints)
  await expectFixed(getUrl(etcd), 'NOSPACE')
})

test.concurrent('a URL with two clusters, no user, or a wrong password', async (context) => {
  const etcd = await Etcd.start(1, { args: ['--bcrypt-cost=4'] })
  context.onTestFinished(() => etcd.end())
  await readError(`${getUrl(etcd)},127.0.0.1:${shared.members[0]!.port}`, 'members of one cluster')
  await expectLock(getUrl(etcd))

  for (const command of ENABLE_AUTH) await etcd.etcdctl(command.split(' '))
  const example = extract(await readError(getUrl(etcd), 'is required'), /add (\S+) before/)
  const url = getUrl(etcd, example.replace('user:', 'root:'))
  await readError(url, 'check the user and the password')
  await expectLock(url.replace('password', 'secret'))
})

test.concurrent.for(['with', 'without'])('a foreign key %s a lease is removed', async (kind) => {
  const url = `${getUrl(shared)}?lockPrefix=/locks/`
  const lease = extract(await shared.etcdctl(['lease', 'grant', '600']), /lease (\w+)/)
  const leaseArgs = kind === 'with' ? [`--lease=${lease}`] : []
  await shared.etcdctl(['put', `/locks/${kind}/${lease}`, '', ...leaseArgs])
  const message = await withLocks(url, async ({ admin }) => {
    const { fencingToken } = (await admin.inspect(kind))!.holders[0]!
    return admin.forceRelease(kind, fencingToken).then(String, String)
  })
  const key = kind === 'with' ? '' : extract(message, /the key (\S+)/)
  await runEtcdctlCommand(`${extract(message, /(etcdctl .*)/)} ${key}`, shared.endpoints)
  await expectLock(url, kind)
})

test.concurrent('TLS: the right CA file, and a client certificate', async (context) => {
  const certificates = mkdtempSync(join(tmpdir(), 'holdfast-certificates-'))
  context.onTestFinished(() => rmSync(certificates, { recursive: true }))
  await createCertificates(certificates)
  const etcd = await Etcd.start(1, { certificates })
  context.onTestFinished(() => etcd.end())
  const message = await readError(getUrl(etcd), 'For TLS')
  const url = getUrl(etcd).replace('etcd://', extract(message, /must start with (\w+:\/\/)/))
  await readError(`${url}?ca=${certificates}/client.crt`, 'correct the CA file in the URL')
  const trusting = `${url}?ca=${certificates}/ca.crt`
  await readError(trusting, 'it may require a client certificate')
  const login = `cert=${certificates}/client.crt&key=${certificates}/client.key`
  await readError(
    `${trusting}&${login.replace('client.key', 'server.key')}`,
    'use the key for which',
  )
  await readFinding(`${url}?sslmode=require&${login}`, 'replace sslmode=require with ca=')
  await expectFixed(`${trusting}&${login}`, 'any certificate')
})
