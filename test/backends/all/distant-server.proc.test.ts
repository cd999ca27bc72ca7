/** A healthy server, behind a network with a long round trip. */

import { test } from 'vitest'
import { connect } from '../../../src/index.ts'
import { BACKEND_SERVERS } from '../../harness/helpers/backend-servers.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'

const ROUND_TRIP_MS = 500

test.concurrent.for(BACKEND_SERVERS.filter(([kind]) => kind !== 'file'))(
  '%s: a diagnosis warns about the latency, and reports no outage',
  async ([kind, start], { expect, onTestFinished }) => {
    const server = await start()
    onTestFinished(async () => void (await server.end()))
    const url = new URL(server.url)
    const proxy = await TcpProxy.start(Number(url.port))
    onTestFinished(() => proxy.end())
    url.port = String(proxy.port)
    // Otherwise, the driver would bypass the proxy.
    if (kind === 'mongodb') url.searchParams.set('directConnection', 'true')
    const locks = connect(url.href)
    onTestFinished(() => locks.close())
    await locks.run('connect', { wait: '1m' }, () => {})

    proxy.delay(ROUND_TRIP_MS / 2)
    const diagnostics = await locks.admin.diagnose()
    expect(diagnostics).toContainEqual(
      expect.objectContaining({ severity: 'warning', check: 'latency' }),
    )
    expect(diagnostics.filter(({ severity }) => severity === 'error')).toEqual([])
  },
)
