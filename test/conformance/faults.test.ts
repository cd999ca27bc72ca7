import { expect, test } from 'vitest'
import { bindCommands } from '../helpers/commands.ts'
import type { LockRequest } from '../../src/contract.ts'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import type {
  Fault,
  FaultPlan,
  FaultPreset,
  CallKind,
} from '../../harness/proxies/faulty-backend.ts'
import { createFaultyBackend } from '../../harness/proxies/faulty-backend.ts'
import { SimulatedTime, simulatedTime } from '../../src/testing/simulated.ts'

const entry = (id: string): LockRequest => ({
  name: 'a',
  ownerToken: id,
  weight: 1,
  capacity: 1,
  ttlMs: 10_000,
  waiterTtlMs: 5000,
  blocking: true,
})

/** A backend with one fault in the first call of one verb. */
function withFault(op: CallKind, fault: Fault) {
  const time = simulatedTime()
  const inner = memoryBackend({ clocks: time.runtime() })
  const plan: FaultPlan = (each, _target, n) => (each === op && n === 1 ? fault : undefined)
  const backend = createFaultyBackend(inner, plan, time.runtime())
  return { time, inner: bindCommands(inner), backend, ...bindCommands(backend) }
}

test('requests and replies take their time', async () => {
  const { time, inner, acquire } = withFault('acquire', { requestMs: 30, replyMs: 50 })
  const answer = acquire(entry('one'))
  await time.advance(29)
  expect((await inner.renew(entry('one'), 1)).status).toBe('not-found')
  await time.advance(2)
  expect((await inner.renew(entry('one'), 1)).status).toBe('held')
  expect((await time.runUntilSettled(answer)).status).toBe('held')
  expect(time.now).toBe(80)
})

test('a lost request is not carried out, a lost reply is', async () => {
  for (const [lose, status] of [
    ['request', 'not-found'],
    ['reply', 'held'],
  ] as const) {
    const { time, inner, acquire } = withFault('acquire', { lose, replyMs: 10 })
    await expect(time.runUntilSettled(acquire(entry('one')))).rejects.toMatchObject({
      code: 'UNAVAILABLE',
    })
    expect((await inner.renew(entry('one'), 1)).status).toBe(status)
  }
})

test('what is lost in silence is never answered', async () => {
  const { time, inner, acquire } = withFault('acquire', { lose: 'reply', silent: true })
  await expect(time.runUntilSettled(acquire(entry('one')), 1e6)).rejects.toThrow('has not settled')
  expect((await inner.acquire(entry('two'))).status).toBe('waiting')
})

test('a doubled request lands twice and is answered once', async () => {
  const { time, acquire, release } = withFault('acquire', { duplicateAfterMs: 100 })
  expect((await acquire(entry('one'))).status).toBe('held')
  expect(await release(entry('one'))).toBe(true)
  await time.advance(150)
  expect((await acquire(entry('two'))).status).toBe('waiting')
})

test('a call can fail with an error of the test', async () => {
  const { inner, release } = withFault('release', { fail: new Error('no route') })
  await inner.acquire(entry('one'))
  await expect(release(entry('one'))).rejects.toThrow('no route')
  expect(await release(entry('one'))).toBe(true)
})

test.each([
  [{ requestMs: 40 }, [40]],
  [{ requestMs: 40, duplicateAfterMs: 60 }, [40, 100]],
  [{ lose: 'request' }, []],
  [{}, [0]],
] satisfies [Fault, number[]][])('a hint with %j arrives at %j', async (fault, arrivals) => {
  const { time, backend, acquire, release } = withFault('event', fault)
  const heard: number[] = []
  backend.subscribe(() => heard.push(time.now))
  await acquire(entry('one'))
  await acquire(entry('two'))
  await release(entry('one'))
  await time.advance(1000)
  expect(heard).toEqual(arrivals)
})

const presets: FaultPreset[] = ['lossy', 'no-events', 'chaos']

test.each(presets)('through a network that is %s the coordinator can be used', async (preset) => {
  const time = new SimulatedTime(11)
  const backend = createFaultyBackend(
    memoryBackend({ clocks: time.runtime() }),
    preset,
    time.runtime(),
  )
  const asked = Array.from({ length: 50 }, (_, n) =>
    bindCommands(backend).acquire({ ...entry(`${n}`), name: `${n}`, ttlMs: 1e6 }),
  )
  await time.advance(10_000)
  let held = 0
  for (const each of asked) void each.then(() => (held += 1)).catch(() => {})
  await time.flush()
  expect(held).toBeGreaterThan(30)
})

test('silent answers nothing, and broken fails always', async () => {
  const time = simulatedTime()
  const silent = createFaultyBackend(memoryBackend(), 'silent', time.runtime())
  await expect(time.runUntilSettled(bindCommands(silent).acquire(entry('one')))).rejects.toThrow(
    'has not settled',
  )
  const broken = createFaultyBackend(memoryBackend(), 'broken')
  await expect(bindCommands(broken).acquire(entry('one'))).rejects.toMatchObject({
    code: 'UNAVAILABLE',
  })
  await expect(broken.list([''])[Symbol.asyncIterator]().next()).rejects.toThrow('reset')
})
