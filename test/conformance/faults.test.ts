import { expect, test } from 'vitest'
import { verbsOf } from '../helpers/commands.ts'
import type { Entry } from '../../src/contract.ts'
import { memory } from '../../src/backends/memory/index.ts'
import type { Fault, Plan, Preset, CallKind } from '../helpers/faults.ts'
import { faulty } from '../helpers/faults.ts'
import { SimulatedTime, simulatedTime } from '../../src/testing/simulated.ts'

const entry = (id: string): Entry => ({
  name: 'a',
  id,
  weight: 1,
  capacity: 1,
  ttlMs: 10_000,
  waitTtlMs: 5000,
  wait: true,
})

/** A backend with one fault in the first call of one verb. */
function withFault(verb: CallKind, fault: Fault) {
  const time = simulatedTime()
  const inner = memory({ clocks: time.runtime() })
  const plan: Plan = (each, _target, n) => (each === verb && n === 1 ? fault : undefined)
  const backend = faulty(inner, plan, time.runtime())
  return { time, inner: verbsOf(inner), backend, ...verbsOf(backend) }
}

test('requests and replies take their time', async () => {
  const { time, inner, join } = withFault('join', { requestMs: 30, replyMs: 50 })
  const answer = join(entry('one'))
  await time.advance(29)
  expect((await inner.renew(entry('one'), 1)).state).toBe('lost')
  await time.advance(2)
  expect((await inner.renew(entry('one'), 1)).state).toBe('held')
  expect((await time.during(answer)).state).toBe('held')
  expect(time.now).toBe(80)
})

test('a lost request is not carried out, a lost reply is', async () => {
  for (const [lose, state] of [
    ['request', 'lost'],
    ['reply', 'held'],
  ] as const) {
    const { time, inner, join } = withFault('join', { lose, replyMs: 10 })
    await expect(time.during(join(entry('one')))).rejects.toMatchObject({ code: 'UNAVAILABLE' })
    expect((await inner.renew(entry('one'), 1)).state).toBe(state)
  }
})

test('what is lost in silence is never answered', async () => {
  const { time, inner, join } = withFault('join', { lose: 'reply', silent: true })
  await expect(time.during(join(entry('one')), 1e6)).rejects.toThrow('has not settled')
  expect((await inner.join(entry('two'))).state).toBe('waiting')
})

test('a doubled request lands twice and is answered once', async () => {
  const { time, join, leave } = withFault('join', { againMs: 100 })
  expect((await join(entry('one'))).state).toBe('held')
  expect(await leave(entry('one'))).toBe(true)
  await time.advance(150)
  expect((await join(entry('two'))).state).toBe('waiting')
})

test('a call can fail with an error of the test', async () => {
  const { inner, leave } = withFault('leave', { fail: new Error('no route') })
  await inner.join(entry('one'))
  await expect(leave(entry('one'))).rejects.toThrow('no route')
  expect(await leave(entry('one'))).toBe(true)
})

test.each([
  [{ requestMs: 40 }, [40]],
  [{ requestMs: 40, againMs: 60 }, [40, 100]],
  [{ lose: 'request' }, []],
  [{}, [0]],
] satisfies [Fault, number[]][])('a hint with %j arrives at %j', async (fault, arrivals) => {
  const { time, backend, join, leave } = withFault('hint', fault)
  const heard: number[] = []
  backend.listen(() => heard.push(time.now))
  await join(entry('one'))
  await join(entry('two'))
  await leave(entry('one'))
  await time.advance(1000)
  expect(heard).toEqual(arrivals)
})

const presets: Preset[] = ['lossy', 'deaf', 'chaos']

test.each(presets)('through a network that is %s the coordinator can be used', async (preset) => {
  const time = new SimulatedTime(11)
  const backend = faulty(memory({ clocks: time.runtime() }), preset, time.runtime())
  const asked = Array.from({ length: 50 }, (_, n) =>
    verbsOf(backend).join({ ...entry(`${n}`), name: `${n}`, ttlMs: 1e6 }),
  )
  await time.advance(10_000)
  let held = 0
  for (const each of asked) void each.then(() => (held += 1)).catch(() => {})
  await time.settle()
  expect(held).toBeGreaterThan(30)
})

test('silent answers nothing, and broken fails always', async () => {
  const time = simulatedTime()
  const silent = faulty(memory(), 'silent', time.runtime())
  await expect(time.during(verbsOf(silent).join(entry('one')))).rejects.toThrow('has not settled')
  const broken = faulty(memory(), 'broken')
  await expect(verbsOf(broken).join(entry('one'))).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  await expect(broken.list([''])[Symbol.asyncIterator]().next()).rejects.toThrow('reset')
})
