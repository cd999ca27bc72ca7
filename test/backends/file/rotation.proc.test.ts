/** Processes that are stopped at random instants, also in the middle of a system call. */
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { expect, test, vi } from 'vitest'
import type * as drives from '../../../src/backends/file/network-fs.ts'
import type * as registers from '../../../src/backends/cas/index.ts'
import { until } from '../../../harness/clocks/host-clock.ts'
import { createRandom } from '../../../harness/random.ts'
import { SEED, RUN_MULTIPLIER } from '../../helpers/settings.ts'
import type { Worker } from '../../helpers/workers.ts'
import { startWorkers, createTempDirectory } from '../../helpers/workers.ts'
import { Collector, showSegments } from './helpers/chronicle.ts'

vi.setConfig({ testTimeout: 120_000 * RUN_MULTIPLIER })
const random = createRandom(SEED)
/** The longest labels fill a segment soon. */
const LABEL = 'x'.repeat(1000)

/** Workers that add one to the number in a file, again and again. */
function counting(workers: readonly Worker[], label?: string) {
  const counter = join(createTempDirectory(), 'counter')
  writeFileSync(counter, '0'.padStart(12))
  const work = { name: 'counter', counterFile: counter, ...(label === undefined ? {} : { label }) }
  const running = workers.map((worker) =>
    worker.evaluate((stage, work) => stage.runCriticalSections(work), work),
  )
  const number = (): number => Number(readFileSync(counter, 'utf8'))
  return {
    async goesOn(): Promise<void> {
      const before = number()
      await until(() => number() >= before + 20, 'others at work')
    },
    /** No addition was lost, so no two workers held at once. */
    async ends(): Promise<void> {
      for (const worker of workers) void worker.evaluate((stage) => (stage.shouldStop = true))
      const done = await Promise.all(running)
      expect(number()).toBe(done.reduce((sum, each) => sum + each))
    },
  }
}

test('segments that come and go under four processes, stopped at random, are one log', async () => {
  const store = createTempDirectory()
  const collector = new Collector(store)
  const workers = await startWorkers(4, `file:${store}`, { ttl: '10m' })
  await Promise.all(
    workers.map((worker) => worker.evaluate(showSegments, { store, seen: collector.seen })),
  )
  const work = counting(workers, LABEL)
  // On any machine, this many segments mean that a worker was stopped while a segment ended.
  for (let round = 0; round < 150 * RUN_MULTIPLIER || collector.count <= 25; round += 1) {
    const victims = workers.filter(() => random() < 0.3)
    await Promise.all(victims.map((worker) => worker.pause()))
    await sleep(5 * random())
    for (const worker of victims) worker.resume()
    await sleep(10 * random())
  }
  await work.goesOn()
  await work.ends()
  expect(collector.read()).toBe(0)
})

test('a process that is stopped at a random instant, and holds nothing that others want, stalls nobody', async () => {
  // If somebody had to wait for the end of a lease, the test would take too long.
  const [one, other, victim] = await startWorkers(3, `file:${createTempDirectory()}`, {
    ttl: '10m',
  })
  const work = counting([one!, other!])
  const busy = victim!.evaluate((stage) => stage.runCriticalSections({ name: 'its own' }))
  for (let round = 0; round < 60 * RUN_MULTIPLIER; round += 1) {
    await sleep(20 * random())
    await victim!.pause()
    await work.goesOn()
    victim!.resume()
  }
  await work.ends()
  await victim!.evaluate((stage) => (stage.shouldStop = true))
  await busy
})

test('on a drive, where each lock has a file, no addition is lost either', async () => {
  const directory = createTempDirectory()
  mkdirSync(join(directory, 'names'))
  const workers = await startWorkers(4, 'memory:')
  for (const worker of workers)
    await worker.evaluate(
      async (stage, [directory, module]) => {
        const { NetworkFsStore } = (await stage.importModule(module!)) as typeof drives
        const store = new NetworkFsStore(directory!, () => ({ directory: 0o700, file: 0o600 }))
        const { createBackend } = (await stage.importModule(
          module!.replace('file/network-fs', 'cas/index'),
        )) as typeof registers
        Object.assign(stage, { locks: stage.holdfast.connect(createBackend(store)) })
      },
      [directory, pathToFileURL('src/backends/file/network-fs.ts').href],
    )
  const work = counting(workers)
  for (let round = 0; round < 150 * RUN_MULTIPLIER; round += 1) {
    const victims = workers.filter(() => random() < 0.3)
    await Promise.all(victims.map((worker) => worker.pause()))
    await sleep(20 * random())
    for (const worker of victims) worker.resume()
    await sleep(10 * random())
  }
  await work.goesOn()
  await work.ends()
})
