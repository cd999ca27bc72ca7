/** The server's wait for a majority, against the client's timers, on simulated time. */

import { expect, test, vi } from 'vitest'
import { toWriteConcernTimeoutMs } from '../../../src/backends/mongodb/batch.ts'
import { BackendError } from '../../../src/errors/errors.ts'
import { connect } from '../../harness/connect.ts'
import { createWorld, trackOutcome } from '../../harness/helpers/world.ts'
import { createFaultyBackend } from '../../harness/proxies/faulty-backend.ts'

test.each([5000, 20_000])(
  'with a request timeout of %i ms, a missing majority is reported before connections are reset',
  async (requestTimeoutMs) => {
    const fail = new BackendError('NOT_REPLICATED', 'no majority')
    const fault = { fail, requestMs: toWriteConcernTimeoutMs(requestTimeoutMs) }
    const resetConnections = vi.fn<() => void>()
    const { sharedBackend, time } = createWorld()
    const runtime = time.runtime()
    const backend = createFaultyBackend(
      sharedBackend,
      (op, { name }) => (op === 'acquire' && name.endsWith('late') ? fault : undefined),
      runtime,
    )
    backend.resetConnections = resetConnections
    const locks = connect(backend, { runtime, requestTimeoutMs })
    // A new connection would get more time.
    await locks.run('warm-up', () => {})
    const outcome = trackOutcome(locks.tryAcquire('late'))
    await time.advance(fault.requestMs - 1)
    expect(outcome.settled).toBe(false)
    await time.advance(requestTimeoutMs)
    expect(outcome.error).toMatchObject({ code: 'NOT_REPLICATED' })
    expect(resetConnections).not.toHaveBeenCalled()
  },
)
