/** Links between the spans of two processes. The holder runs the built package. */

import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import { inspect } from 'node:util'
import { expect, onTestFinished, test } from 'vitest'
import { connect } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { RedisServer } from '../harness/servers/redis.ts'
import { recordSpans } from './spans.ts'

/** Prints each span that ends, and holds the lock until its stdin is closed. */
const HOLDER = `
  import { once } from 'node:events'
  import { trace } from '@opentelemetry/api'
  import { TracerProvider } from '@opentelemetry/sdk-trace'
  import { connect } from 'holdfast'
  import { instrument } from 'holdfast/otel'

  const onEnd = (span) => console.log(JSON.stringify({ name: span.name, ...span.spanContext() }))
  trace.setGlobalTracerProvider(new TracerProvider({ spanProcessors: [{ onStart() {}, onEnd }] }))
  instrument()
  const locks = connect(process.argv[1], { ttl: '5m' })
  await locks.run('order:42', () => once(process.stdin.resume(), 'end'))
  await locks.close()
`

test('a waiter links to the trace of a holder in another process', async () => {
  const { url } = closeAfterTest(await RedisServer.start())
  const holder = spawn(process.execPath, ['--input-type=module', '-e', HOLDER, url], {
    stdio: ['pipe', 'pipe', 'inherit'],
  })
  onTestFinished(() => void holder.kill('SIGKILL'))
  const exited = once(holder, 'exit')
  const lines = createInterface(holder.stdout)[Symbol.asyncIterator]()
  const readSpan = async (): Promise<{ name: string; traceId: string; spanId: string }> =>
    JSON.parse(String((await lines.next()).value))
  const { traceId, spanId } = await readSpan()

  const spans = recordSpans()
  const locks = closeAfterTest(connect(url))
  const rejection = await locks.acquire('order:42', { wait: 0 }).catch((error: unknown) => error)
  const waiting = locks.run('order:42', () => {})
  await expect.poll(async () => (await locks.admin.inspect('order:42'))?.waiterCount).toBe(1)
  // This read follows the waiter's own read of the holders, on the same connection.
  const status = await locks.admin.inspect('order:42')
  const showOutput = execFileSync(process.execPath, [
    'bin/holdfast.cjs',
    'show',
    'order:42',
    '--url',
    url,
  ])
  expect(`${inspect([status, rejection], { depth: null })}${String(showOutput)}`).not.toContain(
    traceId,
  )
  holder.stdin.end()
  await waiting

  const link = { context: { traceId, spanId, isRemote: true } }
  expect(spans).toMatchObject([
    { name: 'holdfast.wait', attributes: { 'holdfast.lock.outcome': 'busy' }, links: [link] },
    { name: 'holdfast.wait', attributes: { 'holdfast.lock.waited': true }, links: [link] },
    { name: 'holdfast.hold', links: [] },
  ])
  expect(await readSpan()).toMatchObject({ name: 'holdfast.hold', traceId })
  expect(await exited).toEqual([0, null])
})
