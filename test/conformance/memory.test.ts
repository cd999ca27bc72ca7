import { expect, test } from 'vitest'
import type { Backend } from '../../src/contract.ts'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import { SimulatedTime, simulatedTime } from '../../src/testing/simulated.ts'
import { createFaultyBackend } from '../../harness/proxies/faulty-backend.ts'
import { conforms } from './helpers/suite.ts'
import { viewOf } from './helpers/view.ts'

conforms(
  'memory',
  () => {
    const time = simulatedTime()
    const shared = memoryBackend({ clocks: time.runtime() })
    return { createBackend: () => viewOf(shared), advance: (ms) => time.advance(ms) }
  },
  { concurrent: false },
)

/** Several processes with one memory. Each has its own network, which is slow and delivers hints late and twice. */
conforms(
  'memory behind slow networks',
  () => {
    const time = new SimulatedTime(5)
    const shared = memoryBackend({ clocks: time.runtime() })
    const open = (): Backend => {
      const runtime = time.runtime()
      const ways = () => ({ requestMs: runtime.random(), replyMs: runtime.random() })
      return createFaultyBackend(
        viewOf(shared),
        (op) => (op === 'event' ? { ...ways(), duplicateAfterMs: 5 } : ways()),
        runtime,
      )
    }
    return {
      createBackend: open,
      advance: (ms) => time.advance(ms),
      runUntilSettled: (work) => time.runUntilSettled(work),
    }
  },
  { concurrent: false },
)

test('memory that is closed fails with a code, and can be closed again', async () => {
  const backend = memoryBackend()
  await backend.close()
  await backend.close()
  await expect(backend.execute([{ op: 'inspect', name: 'a' }])[0]).rejects.toMatchObject({
    code: 'CLOSED',
  })
})
