import { setImmediate } from 'node:timers/promises'
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'
import { BackendError } from '../../src/errors/errors.ts'
import { realRuntime } from '../../src/runtime/runtime.ts'
import { createBackend } from '../../src/store/index.ts'
import type { Store } from '../../src/store/store.ts'
import { type BackendFixture, conformance, memoryBackend } from '../../src/testing/index.ts'
import { interceptCommands } from '../harness/helpers/commands.ts'
import { runCase } from '../harness/helpers/conformance/run-case.ts'
import { CASES, createRealTimeFixture } from '../harness/helpers/conformance/suite.ts'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'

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

test('a published test starts even if the previous one hangs', async ({ onTestFinished }) => {
  vi.useFakeTimers({ toFake: ['setTimeout'] })
  onTestFinished(() => void vi.useRealTimers())
  const createFixture = vi.fn<() => Promise<never>>(() => new Promise(() => {}))
  for (const { run } of conformance(createFixture).slice(0, 2)) void run()
  await vi.advanceTimersByTimeAsync(1000)
  expect(createFixture).toHaveBeenCalledTimes(2)
})

test.for([
  ['concurrent acquires yield one holder', 0, 10],
  ['concurrent non-blocking acquires', 0, 10],
  ['waiters are granted in FIFO order', 6, 106],
  ['a batch can repeat the detached acquire', 1, 3],
] as const)(
  'a timeout hides no wrong reply of a concurrent command in "%s"',
  async ([prefix, correctCount, timeoutPosition]) => {
    let position = 0
    const createFaultyBackend: BackendFixture['createBackend'] = () => {
      const backend = memoryBackend()
      return interceptCommands(backend, {
        async acquire(_, next) {
          position += 1
          if (position <= correctCount) return next()
          if (position < timeoutPosition)
            return { status: 'held', fencingToken: position, ttlMs: 1 }
          nowMs += LAG_MS
          throw new BackendError('UNAVAILABLE', 'no reply')
        },
      })
    }
    const tests = conformance(async () => ({ createBackend: createFaultyBackend, advance }))
    await expect(tests.find(({ name }) => name.startsWith(prefix))!.run()).rejects.toThrow(
      '7000 ms',
    )
    expect(notes).toEqual([])
  },
)

test.for([4000, 60_000])('polling hides no broken watch with a TTL of %i ms', async (ttlMs) => {
  const stores = new StoreFixture()
  const fixture: BackendFixture = {
    createBackend: () =>
      stores.createBackend({}, () => ({ watch: (_name, onChange) => (onChange(), () => {}) })),
    advance: (ms) => stores.time.advance(ms),
    runUntilSettled: (work) => stores.runUntilSettled(work),
  }
  const { run } = conformance(async () => fixture, { ttlMs }).find(({ name }) =>
    name.startsWith('a waiter is notified of a release by another backend'),
  )!
  await expect(run()).rejects.toThrow('must be notified')
})

test.for(['insert', 'update'] as const)(
  'an unconditional %s is called a double grant',
  async (write) => {
    let document = { version: '', value: '' }
    const store: Store = {
      kind: 'faulty',
      read: async () => ({ ...document, nowMs }),
      async compareAndSet({ expectedVersion, version, value }) {
        await setImmediate()
        const isChecked = (expectedVersion === '') !== (write === 'insert')
        if (isChecked && document.version !== expectedVersion) return false
        document = { version, value }
        return true
      },
    }
    const tests = conformance(async () => ({ createBackend: () => createBackend(store), advance }))
    const { run } = tests.find(({ name }) => name.startsWith('racing backends'))!
    await expect(run()).rejects.toThrow(/at most one request may be granted.*compareAndSet/)
  },
)
