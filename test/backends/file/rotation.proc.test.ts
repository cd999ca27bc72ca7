/** Processes that are paused at random instants, even in the middle of a system call. */

import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { expect, test, vi } from 'vitest'
import type * as networkFs from '../../../src/backends/file/network-fs/store.ts'
import type * as cas from '../../../src/store/index.ts'
import { until } from '../../harness/clocks/host-clock.ts'
import { SEED } from '../../harness/helpers/settings.ts'
import { createTempDirectory, startWorkers, type Worker } from '../../harness/helpers/workers.ts'
import { createRandom } from '../../harness/random.ts'
import { SegmentCollector, waitForCollector } from './helpers/segment-collector.ts'

vi.setConfig({ testTimeout: 120_000 })
const random = createRandom(SEED)
/** The longest labels fill a segment soon. */
const LABEL = 'x'.repeat(1000)

/** Starts a workload in which the workers increment the number in a file, again and again. */
function startCounterWorkload(workers: readonly Worker[], label?: string) {
  const counter = join(createTempDirectory(), 'counter')
  writeFileSync(counter, '0'.padStart(12))
  const work = { name: 'counter', counterFile: counter, ...(label === undefined ? {} : { label }) }
  const running = workers.map((worker) =>
    worker.evaluate((context, work) => context.runCriticalSections(work), work),
  )
  const readCounter = (): number => Number(readFileSync(counter, 'utf8'))
  return {
    async expectProgress(): Promise<void> {
      const countBefore = readCounter()
      await until(() => readCounter() >= countBefore + 20, 'others at work')
    },
    /**
     * Stops the workers, and expects that no increment was lost, so no two of them held at once.
     */
    async stopAndCheck(): Promise<void> {
      for (const worker of workers) void worker.evaluate((context) => (context.shouldStop = true))
      const counts = await Promise.all(running)
      expect(readCounter()).toBe(counts.reduce((sum, count) => sum + count))
    },
  }
}

test('the segments that four randomly paused processes rotate form one log', async () => {
  const store = createTempDirectory()
  const collector = new SegmentCollector(store)
  const workers = await startWorkers(4, `file:${store}`, { ttl: '10m' })
  await Promise.all(
    workers.map((worker) =>
      worker.evaluate(waitForCollector, { store, progressFile: collector.progressFile }),
    ),
  )
  const workload = startCounterWorkload(workers, LABEL)
  // On any machine, this many segments mean that a worker was paused during a rotation.
  for (let round = 0; round < 150 || collector.count <= 25; round += 1) {
    const victims = workers.filter(() => random() < 0.3)
    await Promise.all(victims.map((worker) => worker.pause()))
    await sleep(5 * random())
    for (const worker of victims) worker.resume()
    await sleep(10 * random())
  }
  await workload.expectProgress()
  await workload.stopAndCheck()
  expect(collector.read()).toBe(0)
})

test('a randomly paused process that holds no contended lock stalls no other process', async () => {
  // If a worker had to wait for a lease to expire, the test would time out.
  const [first, second, victim] = await startWorkers(3, `file:${createTempDirectory()}`, {
    ttl: '10m',
  })
  const workload = startCounterWorkload([first!, second!])
  const busy = victim!.evaluate((context) => context.runCriticalSections({ name: 'its own' }))
  for (let round = 0; round < 60; round += 1) {
    await sleep(20 * random())
    await victim!.pause()
    await workload.expectProgress()
    victim!.resume()
  }
  await workload.stopAndCheck()
  await victim!.evaluate((context) => (context.shouldStop = true))
  await busy
})

test('on a network drive, where each lock has a file, no increment is lost either', async () => {
  const directory = createTempDirectory()
  mkdirSync(join(directory, 'names'))
  const workers = await startWorkers(4, 'memory:')
  for (const worker of workers)
    await worker.evaluate(
      async (context, [directory, module]) => {
        const { NetworkFsStore } = (await context.importModule(module!)) as typeof networkFs
        const store = new NetworkFsStore(directory!, () => ({ directory: 0o700, file: 0o600 }))
        const { createBackend } = (await context.importModule(
          module!.replace('backends/file/network-fs/store', 'store/index'),
        )) as typeof cas
        Object.assign(context, { locks: context.holdfast.connect(createBackend(store) as never) })
      },
      [directory, pathToFileURL('src/backends/file/network-fs/store.ts').href],
    )
  const workload = startCounterWorkload(workers)
  for (let round = 0; round < 150; round += 1) {
    const victims = workers.filter(() => random() < 0.3)
    await Promise.all(victims.map((worker) => worker.pause()))
    await sleep(20 * random())
    for (const worker of victims) worker.resume()
    await sleep(10 * random())
  }
  await workload.expectProgress()
  await workload.stopAndCheck()
})
