/** One host name that resolves to several etcd members. */

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { describe, expect, test, type TestContext } from 'vitest'
import type { Locks } from '../../../../src/index.ts'
import { connect } from '../../../harness/connect.ts'
import { closeAfterFile } from '../../../harness/helpers/cleanup.ts'
import { HAS_LOOPBACK_RANGE, HostName } from '../../../harness/helpers/host-name.ts'
import { createCertificates } from '../../../harness/servers/certificates.ts'
import { Etcd } from '../../../harness/servers/etcd.ts'

const WAIT = { wait: '25s' } as const
const ports = closeAfterFile(await Etcd.start(3)).members.map(({ port }) => port)

async function connectByName(
  { onTestFinished }: TestContext,
  targetPorts: readonly number[],
  toUrl = (name: HostName): string => `etcd://${name.authority}`,
): Promise<{ name: HostName; locks: Locks }> {
  const name = await HostName.start(targetPorts)
  onTestFinished(() => name.end())
  const locks = connect(toUrl(name), { requestTimeoutMs: 3000 })
  onTestFinished(() => locks.close())
  return { name, locks }
}

describe.skipIf(!HAS_LOOPBACK_RANGE).concurrent('a name with several addresses', () => {
  test('fails over from hung members, and keeps its lock', async (context) => {
    const { name, locks } = await connectByName(context, ports)
    const lease = await locks.acquire('held', { ...WAIT, ttl: '1m' })
    name.hang(0)
    name.hang(1)
    expect(await locks.run('free', WAIT, () => 'ran')).toBe('ran')
    expect(await lease.release()).toBe('released')
  })

  test('is resolved again, because a restarted member has a new address', async (context) => {
    const { name, locks } = await connectByName(context, ports)
    name.records = name.ips.slice(0, 1)
    await locks.run('moved', WAIT, () => {})
    name.hang(0)
    name.records = name.ips.slice(0, 2)
    expect(await locks.run('moved', WAIT, () => 'ran')).toBe('ran')
  })

  test('is rejected if the addresses belong to different clusters', async (context) => {
    const other = await Etcd.start()
    context.onTestFinished(() => other.end())
    const { locks } = await connectByName(context, [ports[0]!, other.members[0]!.port])
    await expect(locks.acquire('mixed', WAIT)).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: expect.stringContaining('2 different clusters'),
    })
  })

  test('is the name that the certificate must have', async (context) => {
    const directory = mkdtempSync(join(tmpdir(), 'holdfast-etcd-name-'))
    context.onTestFinished(() => rmSync(directory, { recursive: true, force: true }))
    await createCertificates(directory, 'DNS:*.service.test')
    const etcd = await Etcd.start(1, { certificates: directory })
    context.onTestFinished(() => etcd.end())
    const { port } = etcd.members[0]!
    const login = `cert=${directory}/client.crt&key=${directory}/client.key`
    const toUrl = (name: HostName): string => `etcds://${name.authority}?${login}`

    const trusting = await connectByName(
      context,
      [port, port],
      (name) => `${toUrl(name)}&ca=${directory}/ca.crt`,
    )
    trusting.name.hang(0)
    expect(await trusting.locks.run('tls', WAIT, () => 'ran')).toBe('ran')

    // The hung address must not hide the reason why the other one fails.
    const distrusting = await connectByName(context, [port, port], toUrl)
    distrusting.name.hang(0)
    await expect(distrusting.locks.acquire('tls', WAIT)).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
    })
  })
})
