/** The error of an expired lease says whether the process itself held up the renewals. */

import { expect, test } from 'vitest'
import { memoryBackend } from '../../../src/backends/memory/index.ts'
import { connect } from '../../../src/connect/connect.ts'
import { BackendError } from '../../../src/errors/errors.ts'
import { sleepFor } from '../../../src/runtime/runtime.ts'
import { simulatedTime } from '../../../src/testing/simulated.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { interceptCommands } from '../../harness/helpers/commands.ts'

const STALL = /For at least .*, the event loop was blocked, the process was paused/

/** Acquires a lease on a server whose renewals take several turns of the event loop. */
async function setUp(ttl = 15_000) {
  const time = simulatedTime()
  const runtime = time.runtime()
  const server = { isDown: false }
  const backend = interceptCommands(memoryBackend({ clocks: time.runtime() }), {
    async renew(_, next) {
      if (server.isDown) throw new BackendError('UNAVAILABLE', 'the server is down')
      for (let turn = 0; turn < 6; turn += 1) await sleepFor(runtime, 1)
      return next()
    },
  })
  const locks = closeAfterTest(connect(backend, { runtime, logger: { warn() {}, debug() {} } }))
  const lease = await locks.acquire('a', { ttl })
  const readLoss = (): string => String(lease.signal.reason)
  return { time, runtime, server, lease, readLoss }
}

test.for([600, 15_000])(
  'one block is named before any timer runs, with a ttl of %i',
  async (ttl) => {
    const { time, readLoss } = await setUp(ttl)
    time.block(ttl)
    expect(readLoss()).toMatch(STALL)
  },
)

test('blocks that are harmless alone are added up', async () => {
  const { time, lease, readLoss } = await setUp()
  while (!lease.signal.aborted) {
    time.block(2500)
    await time.advance(0)
  }
  expect(readLoss()).toMatch(STALL)
})

test('a suspended machine is named', async () => {
  const { time, runtime, readLoss } = await setUp()
  runtime.suspend(20_000)
  await time.advance(20_000)
  expect(readLoss()).toMatch(STALL)
})

test('an outage is blamed neither on a short block, nor on one before the last renewal', async () => {
  const { time, server, readLoss } = await setUp()
  time.block(8000)
  await time.advance(6000)
  server.isDown = true
  time.block(1500)
  await time.advance(15_000)
  expect(readLoss()).toContain('the server is down')
  expect(readLoss()).not.toMatch(STALL)
})

test('a renewal between long batches keeps the lease', async () => {
  const { time, lease } = await setUp()
  for (let batch = 0; batch < 7; batch += 1) {
    time.block(9000)
    await Promise.all([lease.renew(), time.advance(6)])
  }
  expect(lease.state).toBe('held')
})
