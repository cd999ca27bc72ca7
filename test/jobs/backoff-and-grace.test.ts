/** Follows the advice of docs/scheduled-jobs.md, to keep `backoff` above `grace`. */
import { expect, test } from 'vitest'
import type { Duration } from '../../src/index.ts'
import { connect } from '../../src/index.ts'
import { memoryBackend, simulatedTime } from '../../src/testing/index.ts'

/** Just under the default `grace`. */
const STOPPING_MS = 4900

/** Returns the order of events on two replicas, whose first attempt reaches its `maxHold`. */
async function recordEvents(backoff: Duration): Promise<string[]> {
  const time = simulatedTime()
  const backend = memoryBackend({ clocks: time.runtime() })
  const logger = { warn() {}, debug() {} }
  const events: string[] = []
  for (const runtime of [time.runtime(), time.runtime()])
    connect(backend, { runtime, logger, ttl: '2s' })
      .job('sync', { cron: '@yearly', maxHold: '10s' }, async ({ attempt, signal }) => {
        if (attempt > 1) return void events.push('retried')
        await new Promise((resolve) => signal.addEventListener('abort', resolve))
        await new Promise<void>((resolve) => runtime.after(STOPPING_MS, resolve))
        events.push('stopped')
      })
      .start({ immediately: true, backoff })
  await time.advance(60_000)
  return events
}

test('a retry can start while the aborted run still stops, unless backoff is above grace', async () => {
  expect(await recordEvents('1s')).toEqual(['retried', 'stopped'])
  expect(await recordEvents('6s')).toEqual(['stopped', 'retried'])
})
