/** A firewall forgets an idle connection and tells nobody. The core sends such a command once more, over a new connection. */
import { describe, expect, test } from 'vitest'
import { memoryBackend } from '../../../src/backends/memory/index.ts'
import type { Backend, Command, CommandResult } from '../../../src/contract.ts'
import { BackendError } from '../../../src/errors.ts'
import type { ConnectOptions, Locks } from '../../../src/index.ts'
import { connect } from '../../../src/index.ts'
import type { SimulatedTime } from '../../../src/testing/simulated.ts'
import { simulatedTime } from '../../../src/testing/simulated.ts'
import { viewOf } from '../../conformance/helpers/view.ts'

interface Here {
  readonly time: SimulatedTime
  readonly locks: Locks
  /** Another process, whose connection works. */
  readonly other: Locks
  /** The connection is dead: requests do not arrive, or their answers do not. */
  forget(lost: 'requests' | 'answers'): void
  /** How many connections there were. */
  readonly connections: number
  /** How long each answer takes. */
  answerMs: number
}

function here(options: ConnectOptions = {}): Here {
  const time = simulatedTime()
  const runtime = time.runtime()
  const coordinator = memoryBackend({ clocks: time.runtime() })
  const near = viewOf(coordinator)
  let lost: 'requests' | 'answers' | undefined
  let end: (error: Error) => void = () => {}
  const begun = (): Promise<never> => {
    const ended = new Promise<never>((_, reject) => (end = reject))
    ended.catch(() => {})
    return ended
  }
  let ended = begun()
  let answeredAt = -Infinity
  const backend: Backend = {
    ...{ kind: 'wired' },
    execute<C extends Command>(commands: readonly C[]) {
      const isLost = lost
      const outcomes = isLost === 'requests' ? [] : near.execute(commands)
      const answer = async (index: number): Promise<CommandResult<C>> => {
        if (isLost) return ended
        await Promise.race([
          new Promise<void>((resolve) => void runtime.after(it.answerMs, resolve)),
          ended,
        ])
        answeredAt = runtime.monotonicMs()
        return outcomes[index]!
      }
      return commands.map((_, index) => answer(index))
    },
    resetConnections(silentMs) {
      if (runtime.monotonicMs() - answeredAt < silentMs) return false
      it.connections += 1
      lost = undefined
      end(new BackendError('UNAVAILABLE', 'the connection was closed'))
      ended = begun()
      return true
    },
    subscribe: (hear) => near.subscribe(hear),
    list: (prefix) => near.list(prefix),
    diagnose: () => near.diagnose(),
    close: () => near.close(),
  }
  const it = {
    time,
    locks: connect(backend, { runtime, ...options }),
    other: connect(viewOf(coordinator), { runtime: time.runtime() }),
    forget: (what: 'requests' | 'answers') => void (lost = what),
    connections: 1,
    answerMs: 1,
  }
  return it
}

describe.each(['requests', 'answers'] as const)('a connection that loses all %s', (lost) => {
  test.each<[string, (locks: Locks) => Promise<unknown>]>([
    ['tryAcquire', (locks) => locks.tryAcquire('a')],
    ['a job', (locks) => locks.job('a', { every: '1h' }, () => 'ran').run()],
    ['a short wait', (locks) => locks.acquire('a', { wait: '1s' })],
    ['several names', (locks) => locks.acquire(['a', 'b'], { wait: 0 })],
    ['a reader', (locks) => locks.readWriteLock('a').readLock().acquire({ wait: 0 })],
  ])('%s works all the same', async (_, take) => {
    const it = here()
    await it.time.runUntilSettled(it.locks.run('before', () => {}))
    it.forget(lost)
    expect(await it.time.runUntilSettled(take(it.locks))).toBeTruthy()
    expect(it.connections).toBe(2)
  })

  test.each(['2s', '15s', '1h'] as const)(
    'a lease of %s outlives it, and nobody else gets in',
    async (ttl) => {
      const it = here()
      const lease = await it.time.runUntilSettled(it.locks.acquire('a', { ttl }))
      for (let n = 0; n < 5; n += 1) {
        it.forget(lost)
        await it.time.advance(lease.remainingMs / 2)
        expect(await it.time.runUntilSettled(it.other.tryAcquire('a'))).toBeUndefined()
      }
      await it.time.runUntilSettled(lease.renew())
      expect(await it.time.runUntilSettled(lease.release())).toBe('released')
    },
  )

  test('a release reaches the server, and the next one holds', async () => {
    const it = here()
    const lease = await it.time.runUntilSettled(it.locks.acquire('a'))
    it.forget(lost)
    const next = it.other.acquire('a')
    await it.time.runUntilSettled(lease.release().catch(() => {}))
    await it.time.runUntilSettled(next, 1000)
  })

  test('an inspection, a list and a diagnosis get their answers', async () => {
    const it = here()
    await it.time.runUntilSettled(it.locks.acquire('a'))
    it.forget(lost)
    expect(await it.time.runUntilSettled(it.locks.inspect('a'))).toBeDefined()
    it.forget(lost)
    expect(await it.time.runUntilSettled(it.locks.list().next())).toMatchObject({
      value: { name: 'a' },
    })
    it.forget(lost)
    expect(await it.time.runUntilSettled(it.locks.diagnose())).not.toEqual([])
  })
})

test('a slow server is not taken for a dead connection again and again', async () => {
  const it = here()
  it.answerMs = 2000
  for (let n = 0; n < 10; n += 1) await it.time.runUntilSettled(it.locks.run('a', () => {}))
  expect(it.connections).toBe(1)
  it.answerMs = 1
  await it.time.advance(60_000)
  await it.time.runUntilSettled(it.locks.run('a', () => {}))
  it.answerMs = 2000
  for (let n = 0; n < 10; n += 1) await it.time.runUntilSettled(it.locks.run('a', () => {}))
  expect(it.connections).toBe(2)
})

test('a slow reply from long ago does not delay the replacement of an idle connection', async () => {
  const it = here()
  it.answerMs = 2000
  const lease = await it.time.runUntilSettled(it.locks.acquire('slow'))
  it.answerMs = 1
  await it.time.runUntilSettled(lease.release())
  await it.time.advance(60_000)
  it.forget('requests')
  expect(await it.time.runUntilSettled(it.locks.acquire('a', { wait: '1s' }))).toBeTruthy()
})

test.for([1000, 1300, 2000])(
  'a try is resent after a reset that an earlier reply of %i ms has delayed',
  async (latencyMs) => {
    const it = here()
    it.answerMs = latencyMs
    await it.time.runUntilSettled(it.locks.inspect('slow'))
    it.answerMs = 1
    it.forget('requests')
    expect(await it.time.runUntilSettled(it.locks.tryAcquire('a'))).toBeDefined()
    expect(it.connections).toBe(2)
  },
)

test('an answer that arrived while the process stood still counts', async () => {
  const it = here()
  await it.time.runUntilSettled(it.locks.run('a', () => {}))
  const lease = it.locks.acquire('a')
  await it.time.flush()
  it.time.block(4000)
  await it.time.runUntilSettled(lease)
  expect(it.connections).toBe(1)
})

test('a connection that goes silent right after an answer to somebody else is replaced in time', async () => {
  const it = here()
  await it.time.runUntilSettled(it.locks.run('before', () => {}))
  it.answerMs = 20
  void it.locks.tryAcquire('answered')
  await it.time.advance(10)
  it.forget('requests')
  expect(await it.time.runUntilSettled(it.locks.tryAcquire('a'))).toBeTruthy()
  expect(it.connections).toBe(2)
})
