import { expect, test } from 'vitest'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import type { LockRequest } from '../../src/contract.ts'
import { SimulatedTime, simulatedTime } from '../../src/testing/simulated.ts'
import { bindCommands, createRequest } from '../harness/helpers/commands.ts'
import {
  type CallKind,
  createFaultyBackend,
  type Fault,
  type FaultPlan,
  type FaultPreset,
} from '../harness/proxies/faulty-backend.ts'

const requestBy = (ownerToken: string): LockRequest =>
  createRequest('a', { ownerToken, weight: 1, capacity: 1, ttlMs: 10_000, waiterTtlMs: 5000 })

/** Creates a backend with one fault in the first call of one operation. */
function withFault(op: CallKind, fault: Fault) {
  const time = simulatedTime()
  const inner = memoryBackend({ clocks: time.runtime() })
  const plan: FaultPlan = (calledOp, _target, n) => (calledOp === op && n === 1 ? fault : undefined)
  const backend = createFaultyBackend(inner, plan, time.runtime())
  return { time, inner: bindCommands(inner), backend, ...bindCommands(backend) }
}

test('requests and replies are delayed', async () => {
  const { time, inner, acquire } = withFault('acquire', { requestMs: 30, replyMs: 50 })
  const result = acquire(requestBy('one'))
  await time.advance(29)
  expect((await inner.renew(requestBy('one'), 1)).status).toBe('not-found')
  await time.advance(2)
  expect((await inner.renew(requestBy('one'), 1)).status).toBe('held')
  expect((await time.runUntilSettled(result)).status).toBe('held')
  expect(time.now).toBe(80)
})

test('a lost request is not applied, and a request with a lost reply is', async () => {
  for (const [lose, status] of [
    ['request', 'not-found'],
    ['reply', 'held'],
  ] as const) {
    const { time, inner, acquire } = withFault('acquire', { lose, replyMs: 10 })
    await expect(time.runUntilSettled(acquire(requestBy('one')))).rejects.toMatchObject({
      code: 'UNAVAILABLE',
    })
    expect((await inner.renew(requestBy('one'), 1)).status).toBe(status)
  }
})

test('a call whose reply is silently lost never settles', async () => {
  const { time, inner, acquire } = withFault('acquire', { lose: 'reply', silent: true })
  await expect(time.runUntilSettled(acquire(requestBy('one')), 1e6)).rejects.toThrow(
    'has not settled',
  )
  expect((await inner.acquire(requestBy('two'))).status).toBe('waiting')
})

test('a duplicated request is applied twice, and gets one reply', async () => {
  const { time, acquire, release } = withFault('acquire', { duplicateAfterMs: 100 })
  expect((await acquire(requestBy('one'))).status).toBe('held')
  expect(await release(requestBy('one'))).toBe(true)
  await time.advance(150)
  expect((await acquire(requestBy('two'))).status).toBe('waiting')
})

test('a call can fail with an error of the test', async () => {
  const { inner, release } = withFault('release', { fail: new Error('no route') })
  await inner.acquire(requestBy('one'))
  await expect(release(requestBy('one'))).rejects.toThrow('no route')
  expect(await release(requestBy('one'))).toBe(true)
})

test.each([
  [{ requestMs: 40 }, [40]],
  [{ requestMs: 40, duplicateAfterMs: 60 }, [40, 100]],
  [{ lose: 'request' }, []],
  [{}, [0]],
] satisfies [Fault, number[]][])('an event with %j arrives at %j', async (fault, arrivals) => {
  const { time, backend, acquire, release } = withFault('event', fault)
  const arrivalTimes: number[] = []
  backend.subscribe(() => arrivalTimes.push(time.now))
  await acquire(requestBy('one'))
  await acquire(requestBy('two'))
  await release(requestBy('one'))
  await time.advance(1000)
  expect(arrivalTimes).toEqual(arrivals)
})

const presets: FaultPreset[] = ['lossy', 'no-events', 'chaos']

test.each(presets)('the backend is usable through a network that is %s', async (preset) => {
  const time = new SimulatedTime(11)
  const backend = createFaultyBackend(
    memoryBackend({ clocks: time.runtime() }),
    preset,
    time.runtime(),
  )
  const acquisitions = Array.from({ length: 50 }, (_, n) =>
    bindCommands(backend).acquire({ ...requestBy(`${n}`), name: `${n}`, ttlMs: 1e6 }),
  )
  await time.advance(10_000)
  let heldCount = 0
  for (const acquiring of acquisitions) void acquiring.then(() => (heldCount += 1)).catch(() => {})
  await time.flush()
  expect(heldCount).toBeGreaterThan(30)
})

test('the silent preset never replies, and the broken one always fails', async () => {
  const time = simulatedTime()
  const silent = createFaultyBackend(memoryBackend(), 'silent', time.runtime())
  await expect(
    time.runUntilSettled(bindCommands(silent).acquire(requestBy('one'))),
  ).rejects.toThrow('has not settled')
  const broken = createFaultyBackend(memoryBackend(), 'broken')
  await expect(bindCommands(broken).acquire(requestBy('one'))).rejects.toMatchObject({
    code: 'UNAVAILABLE',
  })
  await expect(broken.list([''])[Symbol.asyncIterator]().next()).rejects.toThrow('reset')
})
