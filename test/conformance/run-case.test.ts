import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'
import type { Store } from '../../src/backends/cas/store.ts'
import { createBackend } from '../../src/backends/cas/index.ts'
import { BackendError } from '../../src/errors.ts'
import { realRuntime } from '../../src/runtime/runtime.ts'
import type { BackendFixture } from '../../src/testing/index.ts'
import { conformance } from '../../src/testing/index.ts'
import { runCase } from './helpers/run-case.ts'
import { CASES, createRealTimeFixture } from './helpers/suite.ts'

const NAME = 'a holder that is not renewed expires after its TTL, and not before'
const CASE = CASES.find(({ name }) => name === NAME)!
const LAG_MS = 7000

let nowMs = 0
let notes: string[] = []
const advance = async (ms: number): Promise<void> => void (nowMs += ms)

beforeEach(() => {
  nowMs = Date.now()
  notes = []
  for (const clock of ['wallMs', 'monotonicMs'] as const)
    vi.spyOn(realRuntime, clock).mockImplementation(() => nowMs)
  vi.spyOn(console, 'warn').mockImplementation((note: string) => void notes.push(note))
})
afterEach(() => void vi.restoreAllMocks())

interface Fault {
  /** Delays the first read, which precedes every lease. */
  readonly lagMs: number
  /** Fails the reads of a held lock. Otherwise, they lose the lock, so it is granted twice. */
  readonly code?: 'UNAVAILABLE' | 'NOT_REPLICATED'
  /** How many runs of the case have the fault. */
  readonly runCount?: number
}

function createFixtures({ lagMs, code, runCount = 1 }: Fault): () => BackendFixture {
  let run = 0
  return () => {
    const isFaulty = (run += 1) <= runCount
    let document = { version: '', value: '' }
    const store: Store = {
      kind: 'faulty',
      async read() {
        if (document.version === '') nowMs += lagMs
        else if (isFaulty && code) throw new BackendError(code, 'no reply')
        else if (isFaulty) document = { version: '', value: '' }
        return { ...document, nowMs }
      },
      async compareAndSet({ expectedVersion, version, value }) {
        if (document.version !== expectedVersion) return false
        document = { version, value }
        return true
      },
    }
    return createRealTimeFixture(() => createBackend(store))
  }
}

function runOwn(fault: Fault): Promise<unknown> {
  const clock = { jump: advance, loadClientClocks: async () => [] }
  return runCase(CASE, createFixtures(fault), { clock })
}

function runPublished(fault: Fault): Promise<unknown> {
  const createFixture = createFixtures(fault)
  const tests = conformance(async () => ({ ...createFixture(), advance }))
  return tests.find(({ name }) => name === NAME)!.run()
}

describe.for([
  ['our runner', runOwn],
  ['the published runner', runPublished],
] as const)('%s', ([, run]) => {
  test('fails a store that grants twice only once, under lag, and names ttlMs', async () => {
    await expect(run({ lagMs: LAG_MS })).rejects.toMatchObject({
      code: 'ERR_ASSERTION',
      message: expect.stringMatching(/must be rejected.*7000 ms.*ttlMs/s) as string,
    })
    expect(notes).toEqual([])
  })

  test('does not blame the TTL for a double grant without lag', async () => {
    const running = run({ lagMs: 0 })
    await expect(running).rejects.toThrow('must be rejected')
    await expect(running).rejects.not.toThrow('ttlMs')
  })

  test('restarts after UNAVAILABLE under lag, with the note that the matrix records', async () => {
    expect(await run({ lagMs: LAG_MS, code: 'UNAVAILABLE' })).toBe('passed')
    expect(notes).toEqual([expect.stringMatching(`^RETRIED .*${NAME}.* 7000 ms: .*no reply`)])
  })

  test.for([
    ['UNAVAILABLE without lag', { lagMs: 0, code: 'UNAVAILABLE' }, 0],
    ['another error under lag', { lagMs: LAG_MS, code: 'NOT_REPLICATED' }, 0],
    ['the third restart', { lagMs: LAG_MS, code: 'UNAVAILABLE', runCount: 4 }, 3],
  ] as const)('fails after %s', async ([, fault, restartCount]) => {
    await expect(run(fault)).rejects.toMatchObject({ code: fault.code })
    expect(notes).toHaveLength(restartCount)
  })
})

test('our runner never restarts a case on simulated time', async () => {
  const createFixture = createFixtures({ lagMs: LAG_MS, code: 'UNAVAILABLE' })
  await expect(runCase(CASE, () => ({ ...createFixture(), advance }))).rejects.toThrow('no reply')
  expect(notes).toEqual([])
})

test('a published test starts once the previous one has failed or waits', async () => {
  const steps: string[] = []
  let resume = (): void => {}
  const resumed = new Promise<void>((resolve) => (resume = resolve))
  const createFixture = createFixtures({ lagMs: 0, runCount: 0 })
  const { run } = conformance(async () => {
    if (steps.push('start') === 1) throw new Error('no server')
    return { ...createFixture(), advance: () => (steps.push('wait'), resumed) }
  }).find(({ name }) => name === NAME)!
  const running = Promise.allSettled([run(), run(), run()])
  await expect.poll(() => steps).toHaveLength(5)
  expect(steps).toEqual(['start', 'start', 'wait', 'start', 'wait'])
  resume()
  await running
})
