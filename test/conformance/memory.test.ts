import { expect, test } from 'vitest'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import type { Backend } from '../../src/contract.ts'
import type { BackendFixture } from '../../src/testing/index.ts'
import { SimulatedTime, simulatedTime } from '../../src/testing/simulated.ts'
import { createBackendView } from '../harness/helpers/backend-view.ts'
import {
  describeConformance,
  describeOneClaimTimeout,
} from '../harness/helpers/conformance/suite.ts'
import { createFaultyBackend } from '../harness/proxies/faulty-backend.ts'

function createFixture(): BackendFixture {
  const time = simulatedTime()
  const shared = memoryBackend({ clocks: time.runtime() })
  return { createBackend: () => createBackendView(shared), advance: (ms) => time.advance(ms) }
}

describeConformance('memory', createFixture, { concurrent: false })
describeOneClaimTimeout('memory', createFixture)

/**
 * Several processes share one in-memory backend. Each has its own network, which is slow and
 * delivers events late and twice.
 */
describeConformance(
  'memory behind slow networks',
  () => {
    const time = new SimulatedTime(5)
    const shared = memoryBackend({ clocks: time.runtime() })
    const openBackend = (): Backend => {
      const runtime = time.runtime()
      const randomDelays = () => ({ requestMs: runtime.random(), replyMs: runtime.random() })
      return createFaultyBackend(
        createBackendView(shared),
        (op) => (op === 'event' ? { ...randomDelays(), duplicateAfterMs: 5 } : randomDelays()),
        runtime,
      )
    }
    return {
      createBackend: openBackend,
      advance: (ms) => time.advance(ms),
      runUntilSettled: (work) => time.runUntilSettled(work),
    }
  },
  { concurrent: false },
)

test('a closed memory backend rejects with CLOSED, and can be closed again', async () => {
  const backend = memoryBackend()
  await backend.close()
  await backend.close()
  await expect(backend.execute([{ op: 'inspect', name: 'a' }])[0]).rejects.toMatchObject({
    code: 'CLOSED',
  })
})
