/** How often the client resends a command, if the resends fail too. */

import { expect, test } from 'vitest'
import { memoryBackend } from '../../../src/backends/memory/index.ts'
import { BackendError } from '../../../src/errors/errors.ts'
import { connect } from '../../../src/index.ts'
import { sleepFor } from '../../../src/runtime/runtime.ts'
import { simulatedTime } from '../../../src/testing/simulated.ts'
import { interceptCommands } from '../../harness/helpers/commands.ts'

const NO_LEADER = { code: 'UNAVAILABLE', message: expect.stringContaining('no leader') }

/** @param failAfterMs - How long each copy of an `acquire` takes to fail. Further ones succeed. */
function setUp(failAfterMs: readonly number[]) {
  const time = simulatedTime()
  const runtime = time.runtime()
  const server = memoryBackend({ clocks: time.runtime() })
  const lostCopies: (() => Promise<unknown>)[] = []
  const backend = interceptCommands(server, {
    async acquire(_, deliver) {
      const delayMs = failAfterMs[lostCopies.length]
      if (delayMs === undefined) return deliver()
      lostCopies.push(deliver)
      await sleepFor(runtime, delayMs)
      throw new BackendError('UNAVAILABLE', 'no leader')
    },
  })
  const locks = connect({ ...backend, resetConnections() {} }, { runtime })
  async function expectNoHolderAfterLateCopies(): Promise<void> {
    await time.advance(1000)
    for (const deliver of lostCopies) await deliver()
    expect(await locks.admin.inspect('a')).toBeUndefined()
  }
  return { time, locks, lostCopies, expectNoHolderAfterLateCopies }
}

test.for([
  { failAfterMs: [1250, 800] },
  { failAfterMs: [1, 1250, 2000] },
  { failAfterMs: [1750, 500] },
  { failAfterMs: [1400, 600, 2400] },
])(
  'tryAcquire outlasts an election that drops its copies after $failAfterMs ms',
  async ({ failAfterMs }) => {
    const { time, locks, expectNoHolderAfterLateCopies } = setUp(failAfterMs)
    const lease = await time.runUntilSettled(locks.tryAcquire('a'))
    expect(await lease?.release()).toBe('released')
    await expectNoHolderAfterLateCopies()
  },
)

test('a resend that is refused at once is the last', async () => {
  const { time, locks, lostCopies } = setUp([1, 1, 1])
  await expect(time.runUntilSettled(locks.tryAcquire('a'))).rejects.toMatchObject(NO_LEADER)
  expect(lostCopies).toHaveLength(2)
})

test.for([300, 800, 1600, 1700, 2400])(
  'if each copy fails after %i ms, the caller learns the cause and leaves no holder behind',
  async (delayMs) => {
    const { time, locks, expectNoHolderAfterLateCopies } = setUp(Array(100).fill(delayMs))
    await expect(time.runUntilSettled(locks.tryAcquire('a'))).rejects.toMatchObject(NO_LEADER)
    await expectNoHolderAfterLateCopies()
  },
)
