/**
 * On every backend, a waiter is told who holds the lock, and whether that is its parent process.
 */

import { spawn } from 'node:child_process'
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { once } from 'node:events'
import { expect, test } from 'vitest'
import type { HoldfastEvents } from '../../src/index.ts'
import { connect } from '../harness/connect.ts'
import { BACKEND_SERVERS } from '../harness/helpers/backend-servers.ts'
import { TIMED_OUT } from '../harness/helpers/busy-errors.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'

const CHILD_PROGRAM = `import { connectWithTimeouts } from '${new URL('../../src/connect/connect.ts', import.meta.url).href}'
const locks = connectWithTimeouts({ slowAcquireAfterMs: 200, slowAcquireIntervalMs: 500 }, process.env.URL)
await locks.run('build', { wait: process.env.WAIT }, () => {})
await locks.close()`

test.for(BACKEND_SERVERS)('%s: a waiter is told who holds the lock', async ([, start]) => {
  const server = closeAfterTest(await start())
  const [holder, waiter] = [1, 2].map(() =>
    closeAfterTest(connect(server.url, { label: 'the build', slowAcquireAfterMs: 100 })),
  )
  const report = new Promise<string>((resolve) => {
    const listener = (event: unknown): void => {
      unsubscribe('holdfast:slow-acquire', listener)
      resolve((event as HoldfastEvents['holdfast:slow-acquire']).message)
    }
    subscribe('holdfast:slow-acquire', listener)
  })
  const lease = await holder!.acquire('build')
  const holderText = expect.stringContaining(`pid ${process.pid} (the build)`) as string
  await expect(waiter!.acquire('build', { wait: '3s' })).rejects.toMatchObject({
    ...TIMED_OUT,
    message: holderText,
  })
  expect(await report).toEqual(holderText)
  expect(await report).toMatch(/^waiting for build: 1st of 1, \ds; held \ds by /)
  // A shell stands between the two programs.
  const args = [
    '-c',
    '"$0" "$@"; true',
    process.execPath,
    '--input-type=module',
    '-e',
    CHILD_PROGRAM,
  ]
  const exits: Promise<unknown>[] = []
  // A finite `wait` silences the warning of a slow wait, but not this one.
  for (const wait of [undefined, '10m']) {
    const child = spawn('sh', args, { env: { ...process.env, URL: server.url, WAIT: wait } })
    exits.push(once(child, 'exit'))
    let stderr = ''
    child.stderr.on('data', (data) => (stderr += String(data)))
    await expect
      .poll(() => stderr)
      .toMatch(/DEADLOCK.* "build" is held by .* \(the build\), which has started this program/)
  }
  await lease.release()
  await Promise.all(exits)
})
