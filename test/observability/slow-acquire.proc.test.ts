/** On every kind of server, whoever waits hears who holds the lock, and a program is told if that is the one that has started it. */
import { spawn } from 'node:child_process'
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { once } from 'node:events'
import { expect, test } from 'vitest'
import type { HoldfastEvents } from '../../src/index.ts'
import { BACKEND_SERVERS } from '../cli/helpers/servers.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../helpers/cleanup.ts'
import { STRIP_TYPES } from '../helpers/strip-types.ts'

const INNER = `import { connectWithTimeouts } from '${new URL('../../src/connect.ts', import.meta.url).href}'
const locks = connectWithTimeouts({ slowAcquireAfterMs: 200, slowAcquireIntervalMs: 500 }, process.env.URL)
await locks.run('build', () => {})
await locks.close()`

test.for(BACKEND_SERVERS)('%s: a waiter hears who holds the lock', async ([, start]) => {
  const server = closeAfterTest(await start())
  const [holder, waiter] = [1, 2].map(() =>
    closeAfterTest(connect(server.url, { label: 'the build', slowAcquireAfterMs: 100 })),
  )
  const told = new Promise<string>((resolve) => {
    const hear = (event: unknown): void => {
      unsubscribe('holdfast:slow-acquire', hear)
      resolve((event as HoldfastEvents['holdfast:slow-acquire']).message)
    }
    subscribe('holdfast:slow-acquire', hear)
  })
  const lease = await holder!.acquire('build')
  const name = expect.stringContaining(`pid ${process.pid} (the build)`) as string
  await expect(waiter!.acquire('build', { wait: '3s' })).rejects.toMatchObject({
    code: 'WAIT_TIMEOUT',
    message: name,
  })
  expect(await told).toEqual(name)
  expect(await told).toMatch(/^waiting for build: 1st of 1, 0:0\d; held 0:0\d by /)
  // A shell stands between the two programs.
  const words = [
    '-c',
    '"$0" "$@"; true',
    process.execPath,
    ...STRIP_TYPES,
    '--input-type=module',
    '-e',
    INNER,
  ]
  const inner = spawn('sh', words, { env: { ...process.env, URL: server.url } })
  let said = ''
  inner.stderr.on('data', (data) => (said += String(data)))
  await expect
    .poll(() => said)
    .toMatch(/DEADLOCK.* "build" is held by .* \(the build\), which has started this program/)
  await lease.release()
  await once(inner, 'exit')
})
