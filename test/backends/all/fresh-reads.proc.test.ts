/** A command sees every write that was confirmed before it, even if an older read is in flight. */

import { setImmediate } from 'node:timers/promises'
import { test } from 'vitest'
import { createBackendForUrl } from '../../../src/connect/connect.ts'
import { BACKEND_SERVERS } from '../../harness/helpers/backend-servers.ts'
import { bindCommands } from '../../harness/helpers/commands.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'

const TTL_MS = 600_000
const PERMIT = {
  name: 'lock:a',
  weight: 1,
  capacity: 2,
  ttlMs: TTL_MS,
  waiterTtlMs: TTL_MS,
  blocking: false,
  detached: true,
} as const

test.for(BACKEND_SERVERS.filter(([kind]) => kind !== 'file'))(
  '%s: no command shares the reply of an earlier read',
  async ([kind, start], { expect, onTestFinished }) => {
    const server = await start()
    onTestFinished(async () => void (await server.end()))
    const url = new URL(server.url)
    const proxy = await TcpProxy.start(Number(url.port))
    onTestFinished(() => proxy.end())
    url.port = String(proxy.port)
    // Otherwise, the driver would bypass the proxy.
    if (kind === 'mongodb') url.searchParams.set('directConnection', 'true')
    const [writer, reader] = [createBackendForUrl(server.url), createBackendForUrl(url.href)]
    onTestFinished(async () => void (await Promise.all([writer.close(), reader.close()])))
    const { acquire } = bindCommands(writer)
    const { name } = PERMIT
    await acquire({ ...PERMIT, ownerToken: 'first', metadata: 'stall-this-reply' })

    const stalled = proxy.stall(/stall-this-reply/, 'down')
    const [staleRead] = reader.execute([{ op: 'inspect', name }])
    await stalled
    await acquire({ ...PERMIT, ownerToken: 'second' })
    const replies = reader.execute([
      { op: 'inspect', name, linearizable: true },
      { op: 'renew', ref: { name, ownerToken: 'second' }, ttlMs: TTL_MS },
    ])
    await setImmediate()
    proxy.heal()
    expect(await Promise.all([staleRead, ...replies])).toMatchObject([
      { holders: [{}] },
      { holders: [{}, {}] },
      { status: 'held' },
    ])
  },
)
