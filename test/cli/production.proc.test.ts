/** The CLI beside a stalled log reader, nested wrappers, and applications with a prefix. */

import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { constants, openSync, closeSync, createReadStream, writeSync } from 'node:fs'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { expect, onTestFinished, test } from 'vitest'
import { SignalProbe } from '../../src/cli/supervisor/signal-probe.ts'
import { connect } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { BIN, CliSandbox, until } from '../harness/helpers/cli.ts'
import { createTempDirectory } from '../harness/helpers/workers.ts'

test('a full stderr costs no lease, and its messages arrive when the reader resumes', async () => {
  const sandbox = new CliSandbox()
  const fifo = join(createTempDirectory(), 'log')
  execFileSync('mkfifo', [fifo])
  const filler = openSync(fifo, constants.O_RDWR | constants.O_NONBLOCK)
  expect(() => {
    for (;;) writeSync(filler, '\n'.repeat(4096))
  }).toThrow('EAGAIN')
  const stderr = openSync(fifo, 'w')
  const args = [BIN, 'run', 'x', '--url', sandbox.url, '--ttl', '3', '--json', '--', 'cat']
  const child = spawn(process.execPath, args, { stdio: ['pipe', 'pipe', stderr] })
  onTestFinished(() => void child.kill('SIGKILL'))
  closeSync(stderr)
  child.stdin!.write('started')
  await once(child.stdout!, 'data')
  const locks = closeAfterTest(connect(sandbox.url))
  const getHeldMs = async (): Promise<number> =>
    (await locks.admin.inspect('x'))!.holders[0]!.heldMs!
  await until(async () => (await getHeldMs()) > 4000, 'more than one TTL')

  const log = createReadStream('', { fd: openSync(fifo, 'r') })
  closeSync(filler)
  child.stdin!.end()
  const [output, [code]] = await Promise.all([text(log), once(child, 'exit')])
  expect(code).toBe(0)
  const types = output
    .trim()
    .split('\n')
    .map((line) => (JSON.parse(line) as { type: string }).type)
  // A busy machine can add notes.
  expect([...new Set(types)].filter((type) => type !== 'note')).toEqual([
    'lock.acquired',
    'lock.renewed',
    'lock.released',
  ])
})

test('a probe that survives a signal says so before its timeout', async () => {
  let pollCount = 0
  const wasBroadcast = await new SignalProbe().consumeBroadcast('SIGTERM', () => ++pollCount < 0)
  expect(wasBroadcast).toBe(false)
  // Without the probe's reply, it polls about a hundred times.
  expect(pollCount).toBeLessThan(50)
})

test('a name from an error of a client with a prefix is not called free', async () => {
  const sandbox = new CliSandbox()
  const locks = closeAfterTest(connect(sandbox.url, { prefix: 'shop:' }))
  const lease = await locks.acquire('order:42')
  await locks.job('report', { cron: '@monthly' }, () => {}).run()
  const run = (...args: string[]) => sandbox.start([...args, '--url', sandbox.url]).ended
  const commands = [
    ['show', 'order:42'],
    ['show', 'order:42', '--json'],
    ['ls', 'order'],
    ['release', 'order:42', '--request'],
    ['release', 'order:42', '--force', '--fencing-token', String(lease.fencingToken)],
  ]
  for (const args of commands) {
    const { code, stdout, stderr } = await run(...args)
    expect(stdout + stderr).toContain('pass the full name: shop:order:42')
    expect(stdout + stderr).not.toContain('free')
    expect(code).toBe(args[0] === 'release' ? 75 : 0)
  }
  expect((await run('job', 'remove', 'report')).stderr).toContain('did you mean shop:report?')
  expect((await run('show', '2')).stdout).toBe('2 is free\n')
  expect((await run('show', 'order:43')).stdout).toBe('order:43 is free\n')
})
