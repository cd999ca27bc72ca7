/** `checkHealth` on every backend, with a server that replies, hangs and refuses connections. */
import { expect, test } from 'vitest'
import type { Locks } from '../../src/index.ts'
import { connect } from '../../src/index.ts'
import { Proxy } from '../../verify/torture/wire.ts'
import { BACKEND_SERVERS } from '../cli/helpers/servers.ts'
import { forTest } from '../helpers/for-test.ts'

const UNAVAILABLE = { ok: false, error: { code: 'UNAVAILABLE' } }

async function expectHealthy(locks: Locks): Promise<void> {
  await expect
    .poll(() => locks.checkHealth({ timeout: '20s' }), { timeout: 30_000 })
    .toEqual({ ok: true, latencyMs: expect.any(Number) })
}

test.for(BACKEND_SERVERS)('%s', async ([kind, start]) => {
  const server = forTest(await start())
  if (kind === 'file') return expectHealthy(forTest(connect(server.url)))
  const url = new URL(server.url)
  const proxy = forTest(await Proxy.start(Number(url.port)))
  url.port = String(proxy.port)
  // The driver would otherwise discover the server's own port.
  if (kind === 'mongodb') url.searchParams.set('directConnection', 'true')
  const [connected, unconnected] = [forTest(connect(url.href)), forTest(connect(url.href))]
  await expectHealthy(connected)

  proxy.silence()
  const checks = [connected, unconnected].flatMap((locks) =>
    Array.from({ length: 100 }, () => locks.checkHealth({ timeout: 200 })),
  )
  const message = `the server (${kind}) did not respond within 200 ms`
  for (const health of await Promise.all(checks))
    expect(health).toMatchObject({ ok: false, error: { code: 'UNAVAILABLE', message } })

  proxy.heal()
  await Promise.all([expectHealthy(connected), expectHealthy(unconnected)])

  await proxy.end()
  for (const locks of [connected, forTest(connect(url.href))])
    expect(await locks.checkHealth({ timeout: 300 })).toMatchObject(UNAVAILABLE)
})
