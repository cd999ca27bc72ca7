/** Once callers keep giving up on a moving queue, waiter slots go to those with enough time left. */

import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { CallDeadline } from '../../../src/core/request/call-deadline.ts'
import type { AcquireOptions } from '../../../src/core/request/options.ts'
import { AdmissionControl } from '../../../src/core/wait/admission-control.ts'
import { toInstant } from '../../../src/runtime/instant.ts'
import { trackOutcome } from '../../harness/helpers/world.ts'
import { createReplicas, overload, WAIT_MS } from '../../harness/overload.ts'
import { countOutcomes } from '../slow-server.ts'

/** A lock serves this many calls in one wait. Its holds are long, so that few calls overload it. */
const CALLS_PER_WAIT = 20

/** One client, whose floods have four times the calls that its lock can serve. */
function createFloodedClient(givesUpBy: 'wait' | 'signal', waitMs = 10_000) {
  const { time, runtime, replicas, commands, timeout } = createReplicas(2, { waiterTtlMs: 2000 })
  const [locks, peer] = [replicas[0]!, replicas[1]!]
  const gapMs = waitMs / CALLS_PER_WAIT / 4
  let holdMs = waitMs / CALLS_PER_WAIT
  const sleep = (ms: number) => new Promise<void>((resolve) => void runtime.after(ms, resolve))
  /** The numbers of the served calls. */
  const served: number[] = []
  let callCount = 0
  const call = (options: AcquireOptions, names: string[] = ['a']) => {
    const number = callCount++
    const work = () => (served.push(number), sleep(holdMs))
    const target =
      names.length > 1 ? locks.run(names, options, work) : locks.run('a', options, work)
    return Object.assign(trackOutcome(target), { number })
  }
  const flood = async (waits: number, signal?: AbortSignal) => {
    const calls = []
    for (let index = 0; index < 4 * CALLS_PER_WAIT * waits; index += 1) {
      calls.push(
        call(givesUpBy === 'wait' ? { wait: waitMs } : { signal: signal ?? timeout(waitMs) }),
      )
      await time.advance(gapMs)
    }
    return calls
  }
  /** The number of the client's waiters on the server. */
  const countQueued = async () =>
    (await time.runUntilSettled(peer.admin.inspect('a')))?.waiterCount ?? 0
  const isInOrder = () => served.every((number, index) => number > (served[index - 1] ?? -1))
  return {
    time,
    locks,
    peer,
    commands,
    waitMs,
    served,
    call,
    flood,
    countQueued,
    isInOrder,
    timeout,
    sleep,
    setHoldMs: (ms: number) => void (holdMs = ms),
  }
}

describe.each(['wait', 'signal'] as const)('if callers give up by %s', (givesUpBy) => {
  test('the busiest replica gets its share, and the lock stays busy', async () => {
    const result = await overload((locks, options, work) => locks.run('a', options, work), {
      timesCapacity: 6,
      givesUpBy,
      turns: [0, 1, 0, 2],
      warmUpMs: 5 * WAIT_MS,
    })
    const equalCount = result.servedCounts.reduce((sum, count) => sum + count) / 3
    expect(Math.min(...result.servedCounts)).toBeGreaterThan(equalCount / 2)
    expect(result.goodputShare).toBeGreaterThanOrEqual(0.9)
    expect(result.overtakenCount).toBe(0)
    expect(Math.min(...result.failedAfterMs)).toBeCloseTo(WAIT_MS)
  })

  test('the client queues no more callers than the lock serves in a wait', async () => {
    const { flood, countQueued, isInOrder } = createFloodedClient(givesUpBy)
    await flood(1.5)
    expect(await countQueued()).toBeGreaterThanOrEqual(31)
    await flood(4)
    expect(await countQueued()).toBeLessThanOrEqual(CALLS_PER_WAIT)
    expect(isInOrder()).toBe(true)
  })

  test('no caller is skipped behind a holder that keeps the lock', async () => {
    const { time, peer, flood, served } = createFloodedClient(givesUpBy)
    const holder = await time.runUntilSettled(peer.acquire('a'))
    const calls = await flood(5)
    const waiting = calls.filter(({ settled }) => !settled).map(({ number }) => number)
    await time.runUntilSettled(holder.release())
    await time.advance(100)
    expect(waiting.slice(0, 3)).toContain(served[0])
  })

  test('a caller with neither a wait nor a signal is never skipped', async () => {
    const { call, flood, isInOrder } = createFloodedClient(givesUpBy)
    await flood(4)
    const calls = [call({}), call({ wait: Infinity }), call({}, ['a', 'b'])]
    await flood(2)
    for (const each of calls) expect(each).toEqual({ settled: true, number: each.number })
    expect(isInOrder()).toBe(true)
  })

  test('a patient burst gets the slots that the overload had taken away', async () => {
    const { time, call, flood, waitMs, countQueued } = createFloodedClient(givesUpBy)
    await flood(5)
    const burst = Array.from({ length: 40 }, () => call({ wait: 5 * waitMs }))
    await time.advance(100)
    expect(await countQueued()).toBeGreaterThanOrEqual(31)
    await time.advance(5 * waitMs)
    expect(burst.filter(({ settled, error }) => !settled || error)).toEqual([])
  })

  test('close ends the skipped callers too', async () => {
    const { time, locks, flood } = createFloodedClient(givesUpBy)
    const waiting = (await flood(4)).filter(({ settled }) => !settled)
    await time.runUntilSettled(locks.close())
    expect(waiting.filter(({ settled }) => !settled)).toEqual([])
  })
})

test('skipped callers do not look up the holder, and their error names the overload', async () => {
  const { flood, commands } = createFloodedClient('wait')
  await flood(5)
  commands.length = 0
  const failed = (await flood(3)).filter(({ error }) => error)
  expect(commands.filter(({ op }) => op === 'inspect').length).toBeLessThan(failed.length / 2)
  for (const { error } of failed)
    expect(error).toMatchObject({
      code: 'LOCK_BUSY',
      message: expect.stringContaining('#overloaded-lock'),
    })
})

test('a signal that outlasts the others is served, during the overload and after it', async () => {
  const { time, call, flood, waitMs } = createFloodedClient('signal')
  const { signal } = new AbortController()
  await flood(4)
  const during = call({ signal })
  await flood(3)
  expect(during).toEqual({ settled: true, number: during.number })
  const atEnd = call({ signal })
  await flood(0.5)
  await time.advance(2 * waitMs)
  expect(atEnd).toEqual({ settled: true, number: atEnd.number })
})

test('signals keep their order again after the overload, even if the queue never empties', async () => {
  const { time, call, flood, waitMs, served } = createFloodedClient('signal')
  await flood(4)
  for (let index = 0; index < 7 * CALLS_PER_WAIT; index += 1) call({})
  await time.advance(6 * waitMs)
  const calls = [call({ signal: new AbortController().signal }), call({})]
  await time.advance(4 * waitMs)
  expect(served.slice(-2)).toEqual(calls.map(({ number }) => number))
})

test.each([10_000, 20_000])(
  'a skipped caller is served as soon as the others have left, with a patience of %i ms',
  async (waitMs) => {
    const { time, locks, call, flood, served } = createFloodedClient('signal', waitMs)
    await flood(4)
    const skipped = call({ signal: new AbortController().signal })
    const others = new AbortController()
    await flood(0.5, others.signal)
    expect(served).not.toContain(skipped.number)
    others.abort()
    await time.advance(0.7 * waitMs)
    expect(skipped).toEqual({ settled: true, number: skipped.number })
    expect(await time.runUntilSettled(locks.tryAcquire('a'))).toBeDefined()
  },
)

describe.each(['wait', 'signal'] as const)('when an overload by %s ends', (givesUpBy) => {
  test.each([
    ['stop', 0],
    ['go on', 40],
  ])('and the calls %s, the skipped ones are served, the oldest first', async (_, laterCount) => {
    const { time, call, flood, served, setHoldMs, waitMs, timeout } = createFloodedClient(givesUpBy)
    const calls = await flood(5)
    const newestServed = Math.max(...served)
    setHoldMs(1)
    await time.advance(waitMs / 10)
    for (let index = 0; index < laterCount; index += 1) {
      call(givesUpBy === 'wait' ? { wait: waitMs } : { signal: timeout(waitMs) })
      await time.advance(waitMs / 80)
    }
    await time.advance(waitMs / 10)
    // These calls had over a tenth of their time left when the holds became short.
    const hadTime = calls.slice(-0.9 * 4 * CALLS_PER_WAIT)
    expect(hadTime.filter(({ settled, error }) => !settled || error)).toEqual([])
    const cameBack = served.filter((number, index) => number < Math.max(...served.slice(0, index)))
    expect(cameBack.length).toBeGreaterThan(20)
    expect(cameBack.at(-1)).toBeGreaterThan(newestServed)
    expect(cameBack).toEqual(cameBack.toSorted((a, b) => a - b))
  })
})

describe.each(['wait', 'signal'] as const)('with fewer than 32 waiters, by %s', (givesUpBy) => {
  test.each([
    ['a mutex', 1],
    ['a semaphore with 40 holders', 40],
  ])('%s serves three replicas in strict call order', async (_, limit) => {
    const { time, runtime, replicas, timeout } = createReplicas(3)
    const [gapMs, waitMs] = [200, 5000]
    const work = () => new Promise<void>((done) => void runtime.after(1.5 * gapMs * limit, done))
    const served: number[] = []
    const calls = []
    for (let index = 0; index < 600; index += 1) {
      const lock = replicas[Math.floor(3 * runtime.random())]!.semaphore('a', limit)
      const options = givesUpBy === 'wait' ? { wait: waitMs } : { signal: timeout(waitMs) }
      calls.push(trackOutcome(lock.run(options, () => (served.push(index), work()))))
      await time.advance(gapMs)
    }
    expect(calls.filter(({ error }) => error).length).toBeGreaterThan(100)
    expect(served).toEqual(served.toSorted((a, b) => a - b))
  })
})

test('strict order keeps over 70 % of the goodput, even with signals of 150 ms', async () => {
  const { goodputShare } = await overload((locks, options, work) => locks.run('a', options, work), {
    timesCapacity: 4,
    givesUpBy: 'signal',
    waitMs: 150,
    measuredMs: 10_000,
  })
  expect(goodputShare).toBeGreaterThan(0.7)
})

test('a signal keeps its place among callers that give up only by their wait', async () => {
  const { call, flood, isInOrder, served } = createFloodedClient('wait')
  await flood(4)
  const patient = call({ signal: new AbortController().signal })
  await flood(3)
  expect(served).toContain(patient.number)
  expect(isInOrder()).toBe(true)
})

test('signals that abort at random, as on a disconnect, leave the others in order', async () => {
  const { time, call, isInOrder, timeout, waitMs } = createFloodedClient('signal')
  const holdMs = waitMs / CALLS_PER_WAIT
  for (let index = 0; index < 15; index += 1) call({})
  for (let index = 0; index < 300; index += 1) {
    call({ signal: new AbortController().signal })
    if (index % 5 === 0) call({ signal: timeout((1 + (index % 12)) * holdMs) })
    await time.advance(holdMs)
  }
  expect(isInOrder()).toBe(true)
})

test('a caller without enough time is served if the queue drains before it gives up', async () => {
  const { time, call, flood, waitMs, served } = createFloodedClient('wait')
  const others = new AbortController()
  await flood(4)
  for (let index = 0; index < 32; index += 1) call({ signal: others.signal })
  await time.advance(waitMs)
  const calls = Array.from({ length: 25 }, () => call({ wait: waitMs / 2 }))
  others.abort()
  await time.advance(waitMs)
  expect(calls.filter(({ number }) => served.includes(number)).length).toBeGreaterThan(5)
})

test('once a shared signal has outlasted the others, its later calls keep their place', async () => {
  const { call, flood, served } = createFloodedClient('signal')
  const { signal } = new AbortController()
  await flood(4)
  call({ signal })
  await flood(1.5)
  const later = Array.from({ length: 5 }, () => call({ signal }).number)
  await flood(3)
  const firstOfLaterCalls = served.filter((number) => number >= later[0]!).slice(0, later.length)
  expect(firstOfLaterCalls).toEqual(later)
})

test('a slow holder does not make a batch lose its turn to callers with a short wait', async () => {
  const { time, locks, sleep } = createFloodedClient('wait')
  const batch = countOutcomes(200, (index) =>
    locks.run('a', { wait: '20s' }, () => sleep(index === 100 ? 10_000 : 20)),
  )
  for (let index = 0; index < 150; index += 1) {
    trackOutcome(locks.run('a', { wait: 300 }, () => {}))
    await time.advance(100)
  }
  await time.advance(6000)
  expect(batch).toEqual({ ok: 200 })
})

test.each(['abort one by one', 'queue again'])(
  'the search for a caller stays linear in a batch whose callers %s',
  async (kind) => {
    const { time, call, flood, timeout, waitMs } = createFloodedClient('signal')
    await flood(4)
    const search = vi.spyOn(AdmissionControl.prototype, 'hasEnoughTime')
    onTestFinished(() => search.mockRestore())
    const { signal } = new AbortController()
    const batch = Array.from({ length: 1000 }, () =>
      call(kind === 'queue again' ? { signal, wait: 1.4 * waitMs } : { signal: timeout(waitMs) }),
    )
    if (kind === 'queue again') await flood(1)
    await time.advance(2 * waitMs)
    expect(batch.every(({ settled }) => settled)).toBe(true)
    expect(search.mock.calls.length).toBeLessThan(50 * batch.length)
  },
)

describe('the estimates', () => {
  const ABORT = { isAborted: true, queueLength: 32 }

  /** A caller with a signal, which has waited this long in total, and this long in its slot. */
  function createDeparture(nowMs: number, waitedMs: number, slotMs: number) {
    const limits = { waitMs: Infinity, isTry: false, signal: new AbortController().signal }
    const caller = {
      callDeadline: new CallDeadline(toInstant(nowMs - waitedMs), limits, {
        limits: { requestTimeoutMs: 5000 },
        lockDelay: { wasUnconfirmedSince: () => false },
      }),
      firstSentAt: toInstant<'timeout'>(nowMs - slotMs),
      answeredAt: toInstant<'timeout'>(nowMs - slotMs),
      fencingToken: 1,
      isReader: false,
      lookUpHolders: async () => {},
    }
    return { caller, usedSlots: 32, now: toInstant<'timeout'>(nowMs) }
  }

  /** Signals abort after 2 s, and callers spend `slotMs` in their slots. It is now 4 s. */
  function createActiveControl(slotMs: number) {
    const control = new AdmissionControl()
    for (const nowMs of [2000, 3000, 4000]) {
      control.recordGrant(createDeparture(nowMs, nowMs === 2000 ? 0 : 1990, slotMs))
      control.recordGiveUp(createDeparture(nowMs, 2000, slotMs), ABORT)
    }
    const hasEnoughTime = (waitedMs: number) => {
      const { caller, now } = createDeparture(4000, waitedMs, 0)
      return control.hasEnoughTime(caller, now)
    }
    return { control, hasEnoughTime }
  }

  test('one lucky grant does not outweigh the callers that give up in their slots', () => {
    const { control, hasEnoughTime } = createActiveControl(100)
    expect(hasEnoughTime(1000)).toBe(true)
    for (let count = 0; count < 12; count += 1)
      control.recordGiveUp(createDeparture(4000, 2000, 100), ABORT)
    expect(hasEnoughTime(1000)).toBe(false)
  })

  test('one early abort does not make the other signals look long', () => {
    const { control, hasEnoughTime } = createActiveControl(500)
    control.recordGiveUp(createDeparture(4000, 50, 50), ABORT)
    expect([hasEnoughTime(1000), hasEnoughTime(1900), hasEnoughTime(2600)]).toEqual([
      true,
      false,
      true,
    ])
  })

  test('a patient caller adds a slot only while it waits', () => {
    const { control } = createActiveControl(1900)
    const slotsBefore = control.slots
    const { caller, now } = createDeparture(4000, 3000, 0)
    control.recordArrival(caller, now)
    expect(control.slots).toBe(slotsBefore + 1)
    control.forget(caller)
    expect(control.slots).toBe(slotsBefore)
  })

  test('late readers keep their slots, because they are granted together', () => {
    const { control } = createActiveControl(500)
    const departure = createDeparture(4000, 1900, 1900)
    control.recordGrant({ ...departure, caller: { ...departure.caller, isReader: true } })
    expect(control.slots).toBe(Infinity)
    control.recordGrant(departure)
    expect(control.slots).toBe(32)
  })

  test('late grants take the slots down to one, and timely ones add half a slot per round', () => {
    const { control } = createActiveControl(1900)
    const grant = (count: number, slotMs: number) => {
      for (let index = 0; index < count; index += 1)
        control.recordGrant(createDeparture(4000, slotMs, slotMs))
      return control.slots
    }
    expect([grant(32, 1900), grant(100, 1900), grant(4, 1000), grant(1, 1000)]).toEqual([
      16, 1, 2, 2,
    ])
  })
})
