import { expect, test } from 'vitest'
import { SimulatedTime, simulatedTime } from '../../src/testing/simulated.ts'

test('timers fire in order, and their microtasks run before the next timer', async () => {
  const time = simulatedTime()
  const process = time.runtime()
  const firings: string[] = []
  process.after(20, () => firings.push('second'))
  process.after(10, () => void Promise.resolve().then(() => firings.push('after the first')))
  process.after(10, () => firings.push('first')).cancel()
  await time.advance(15)
  expect(firings).toEqual(['after the first'])
  await time.advance(15)
  expect(firings).toEqual(['after the first', 'second'])
  expect(time.now).toBe(30)
})

test.each([0.003, -0.003, 0, 0.1])(
  'a timer never fires before its time on a clock with a drift of %d',
  async (drift) => {
    const time = simulatedTime()
    const process = time.runtime({ drift })
    for (let ms = 0.1; ms < 200; ms *= 1.37) {
      const due = process.monotonicMs() + ms
      let firedAt = 0
      process.after(ms, () => (firedAt = process.monotonicMs()))
      await time.step()
      expect(firedAt).toBeGreaterThanOrEqual(due)
      expect(firedAt).toBeLessThan(due + 0.01)
    }
  },
)

test('clocks of several processes run at their own rates', async () => {
  const time = simulatedTime()
  const [fast, slow] = [time.runtime({ drift: 0.1 }), time.runtime({ drift: -0.1 })]
  const [fastFrom, slowFrom] = [fast.monotonicMs(), slow.monotonicMs()]
  await time.advance(1000)
  expect(fast.monotonicMs() - fastFrom).toBeCloseTo(1100)
  expect(slow.monotonicMs() - slowFrom).toBeCloseTo(900)
})

test('during a system suspend, the monotonic clock stops and the wall clock advances', async () => {
  const time = simulatedTime()
  const process = time.runtime()
  const [monotonic, wall] = [process.monotonicMs(), process.wallMs()]
  let firedAt = 0
  process.after(50, () => (firedAt = time.now))
  process.suspend(1000)
  expect(process.wallMs()).toBe(wall)
  await time.advance(600)
  expect([process.monotonicMs() - monotonic, process.wallMs() - wall]).toEqual([0, 600])
  await time.advance(600)
  expect([process.monotonicMs() - monotonic, process.wallMs() - wall]).toEqual([200, 1200])
  expect(firedAt).toBe(1050)
})

test('setting the wall clock does not affect the monotonic clock', () => {
  const process = simulatedTime().runtime()
  const [monotonic, wall] = [process.monotonicMs(), process.wallMs()]
  process.shiftWallClock(-5000)
  expect([process.monotonicMs() - monotonic, process.wallMs() - wall]).toEqual([0, -5000])
})

test('the timers of a paused process fire late, when it resumes', async () => {
  const time = simulatedTime()
  const [paused, other] = [time.runtime(), time.runtime()]
  const firings: string[] = []
  paused.after(10, () => firings.push(`paused ${time.now}`))
  other.after(20, () => firings.push(`other ${time.now}`))
  paused.pause()
  await time.advance(100)
  paused.resume()
  await time.advance(0)
  expect(firings).toEqual(['other 20', 'paused 100'])
})

test('a killed process fires no timer, neither an old nor a new one', async () => {
  const time = simulatedTime()
  const process = time.runtime()
  process.after(10, () => expect.unreachable())
  process.kill()
  process.after(10, () => expect.unreachable())
  expect(await time.step()).toBe(false)
})

test('in a blocked event loop time passes and nothing fires', async () => {
  const time = simulatedTime()
  const process = time.runtime()
  let fired = false
  process.after(10, () => (fired = true))
  time.block(100)
  await time.flush()
  expect(fired).toBe(false)
  await time.advance(0)
  expect(fired).toBe(true)
})

test('the same seed gives the same tokens and numbers, and another seed others', () => {
  const draw = (seed: number) => {
    const process = new SimulatedTime(seed).runtime()
    return [process.token(), process.token(), process.random()]
  }
  expect(draw(1)).toEqual(draw(1))
  const draws = [...draw(1), ...draw(2), ...draw(2 ** 40 + 1)]
  expect(new Set(draws).size).toBe(9)
})

test('runUntilSettled advances the clock until a promise settles, or until its limit', async () => {
  const time = simulatedTime()
  const process = time.runtime()
  const after = (ms: number) =>
    new Promise<number>((resolve) => process.after(ms, () => resolve(time.now)))
  expect(await time.runUntilSettled(after(500))).toBe(500)
  await expect(time.runUntilSettled(Promise.reject(new Error('broken')))).rejects.toThrow('broken')
  await expect(time.runUntilSettled(after(500), 100)).rejects.toThrow(
    'the promise has not settled after 100 simulated ms',
  )
})
