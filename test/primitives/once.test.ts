import { expect, test } from 'vitest'
import type { Lease, Locks } from '../../src/index.ts'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import { simulatedTime } from '../../src/testing/simulated.ts'
import { outcomeOf, warnings, world } from '../core/helpers.ts'
import { connect } from '../helpers/connect.ts'

const HOUR = 3_600_000
const never = (): Promise<never> => new Promise(() => {})
/** A job that stops when it is told to. */
const stopped = ({ signal }: Lease): Promise<never> =>
  new Promise((_, reject) => {
    signal.addEventListener('abort', () => reject(signal.reason as Error))
  })

test('of many schedulers that fire together one runs, and nobody runs it again for nine tenths of the period', async () => {
  const { time, process } = world()
  const results = await Promise.all(
    Array.from({ length: 5 }, (_, n) => process().locks.once('report', { every: '1h' }, () => n)),
  )
  expect(results.filter(({ ran }) => ran)).toEqual([{ ran: true, value: 0 }])
  await time.advance(53 * 60_000)
  expect(await process().locks.once('report', { every: '1h' }, () => 1)).toEqual({ ran: false })
  await time.advance(2 * 60_000)
  expect(await process().locks.once('report', { every: '1h' }, () => 2)).toEqual({
    ran: true,
    value: 2,
  })
})

test('a success outlives the process', async () => {
  const { time, locks, runtime, other } = world()
  await locks.once('report', { every: '1h', ttl: '10s' }, (lease) => lease.assertHeld())
  runtime.kill()
  await time.advance(3_200_000)
  expect(await other.locks.once('report', { every: '1h' }, () => {})).toEqual({ ran: false })
})

test.each<
  [how: string, why: string, run: (locks: Locks, stop: () => Promise<unknown>) => Promise<unknown>]
>([
  [
    'throws',
    'no paper',
    (locks) => locks.once('report', { every: '1d' }, () => Promise.reject(new Error('no paper'))),
  ],
  [
    'is cut off because its locks are closed',
    'close() was called',
    (locks, stop) => (void stop(), locks.once('report', { every: '1d' }, stopped)),
  ],
  [
    'hangs until its maxHold',
    'maxHold',
    (locks) => locks.once('report', { every: '1d', maxHold: '1m' }, never),
  ],
  [
    'loses its lock, and ends as if nothing had happened',
    'operator',
    (locks) =>
      locks.once('report', { every: '1d' }, ({ fencingToken }) =>
        locks.forceRelease('report', fencingToken),
      ),
  ],
])('a run that %s keeps nobody out, and rejects', async (_, why, run) => {
  const { time, locks, other } = world()
  const closing = async (): Promise<void> => {
    await time.flush()
    await locks.close()
  }
  await expect(time.runUntilSettled(run(locks, closing))).rejects.toThrow(why)
  await time.advance(10_000)
  expect(await other.locks.once('report', { every: '1d' }, () => 'made')).toEqual({
    ran: true,
    value: 'made',
  })
})

test('a run that was killed keeps others out until its lease expires', async () => {
  const { time, locks, runtime, other } = world()
  void locks.once('report', { every: '1d' }, never).catch(() => {})
  await time.flush()
  runtime.kill()
  expect(await other.locks.once('report', { every: '1d' }, () => {})).toEqual({ ran: false })
  await time.advance(31_000)
  expect(await other.locks.once('report', { every: '1d' }, () => {})).toMatchObject({ ran: true })
})

test('a run that goes on after the client was closed, and succeeds, is a success', async () => {
  const { time, locks, other } = world()
  const run = outcomeOf(
    locks.once('report', { every: '1d' }, (lease) => stopped(lease).catch(() => 'saved')),
  )
  await time.flush()
  await time.runUntilSettled(locks.close())
  expect(run.value).toEqual({ ran: true, value: 'saved' })
  expect(await other.locks.once('report', { every: '1d' }, () => {})).toEqual({ ran: false })
})

test('a run that takes longer than the period excludes others until its end, and no longer', async () => {
  const { time, locks, other, runtime } = world()
  const long = locks.once(
    'report',
    { every: '1m' },
    () => new Promise<void>((resolve) => runtime.after(150_000, resolve)),
  )
  await time.advance(140_000)
  expect(await other.locks.once('report', { every: '1m' }, () => {})).toEqual({ ran: false })
  await time.runUntilSettled(long)
  expect(await other.locks.once('report', { every: '1m' }, () => {})).toMatchObject({ ran: true })
})

test('a success is known also when the coordinator does not answer at the end of the run, and the program closes its locks', async () => {
  let away = false
  const { time, locks, other } = world({ plan: () => (away ? { lose: 'request' } : undefined) })
  const run = locks.once('report', { every: '1h' }, () => (away = true))
  await time.runUntilSettled(run)
  const closing = locks.close()
  await time.advance(2000)
  away = false
  await time.runUntilSettled(closing)
  await time.advance(60_000)
  expect(await other.locks.once('report', { every: '1h' }, () => {})).toEqual({ ran: false })
})

test('if the release of a job comes after the end of its lease, people hear that it may be done again', async () => {
  const heard = warnings()
  for (let awaySeconds = 1; awaySeconds < 40; awaySeconds += 2) {
    heard.length = 0
    let away = false
    const { time, locks, other, runtime } = world({
      plan: () => (away ? { lose: 'request' } : undefined),
    })
    // The last renewal is almost nine seconds old, so the server ends the lease sooner than a ttl after the release.
    const run = locks.once('report', { every: '1h' }, async () => {
      await new Promise<void>((resolve) => runtime.after(8900, resolve))
      away = true
    })
    await time.advance(8900 + awaySeconds * 1000)
    away = false
    await time.runUntilSettled(run)
    await time.advance(40_000)
    const { ran } = await other.locks.once('report', { every: '1h' }, () => {})
    expect({ awaySeconds, ran }).toEqual({
      awaySeconds,
      ran: heard.some((text) => text.includes('UNCONFIRMED')),
    })
  }
})

test('only a job is reported as done: not a function that was held for its maxHold while the server was away', async () => {
  const heard = warnings()
  let away = false
  const { time, locks } = world({ plan: () => (away ? { lose: 'request' } : undefined) })
  const run = outcomeOf(locks.run('report', { maxHold: '10s' }, () => ((away = true), never())))
  await time.advance(90_000)
  expect(run.error).toMatchObject({ reason: 'max-hold' })
  expect(heard).toEqual([])
})

test('a job that releases its own lease is told that nobody knows of its success', async () => {
  const heard = warnings()
  const { locks } = world()
  await locks.once('report', { every: '1h' }, (lease) => lease.release())
  await expect.poll(() => heard.join()).toMatch(/UNCONFIRMED: .*the job has released its own lease/)
})

test('a laptop that slept during a job does it again the next night', async () => {
  const time = simulatedTime()
  const runtime = time.runtime()
  const locks = connect(Object.assign(memoryBackend({ clocks: runtime }), { isLocal: true }), {
    runtime,
  })
  const work = (): Promise<void> => new Promise((resolve) => runtime.after(1000, resolve))
  const first = locks.once('report', { every: '1d' }, work)
  await time.flush()
  runtime.suspend(9 * HOUR)
  await time.advance(10 * HOUR)
  await first
  await time.advance(14 * HOUR)
  expect(await time.runUntilSettled(locks.once('report', { every: '1d' }, work))).toMatchObject({
    ran: true,
  })
})

test('a job under its own lock fails, so the one around it does not count as done', async () => {
  const { locks } = world()
  const inner = (): Promise<unknown> => locks.once('report', { every: '1h' }, () => {})
  await expect(locks.once('report', { every: '1h' }, inner)).rejects.toThrow(
    /Acquire the lock only once/,
  )
  expect(await locks.run('other', inner)).toMatchObject({ ran: true })
  expect(await locks.run('other', inner)).toEqual({ ran: false })
})

test('once does not run under a lock that is held, is a lock itself, and does not wait', async () => {
  const { locks, other, isFree } = world({ wait: '1h' })
  const lease = await other.locks.acquire('report')
  expect(await locks.once('report', { every: 1 }, () => {})).toEqual({ ran: false })
  await lease.release()
  await locks.once('report', { every: 1 }, async () => expect(await isFree('report')).toBe(false))
})

/** The hours from one night to the next: 60 nights in spring, with the one in which summer time begins, and 60 in autumn. */
const NIGHTS = [
  ...Array.from({ length: 60 }, (_, at) => (at === 26 ? 23 : 24)),
  ...Array<number>(60).fill(24).with(30, 25),
]
const OFTEN = Array.from({ length: 18 }, (_, n) => 10 * n)
/** When the schedule of each replica fires, in minutes after three o'clock. */
const SCHEDULES: [string, ...number[][]][] = [
  ['once a night', [0], [0], [0]],
  ['every ten minutes between three and six', OFTEN, OFTEN, OFTEN],
  ['the same, and one clock is an hour behind', OFTEN, OFTEN, OFTEN.map((minute) => minute + 60)],
]

test.each(SCHEDULES)(
  "a job with every: '1d' is made once each night: %s",
  async (_, ...schedules) => {
    const { time, process } = world()
    const replicas = schedules.map((minutes) => ({ ...process(), minutes }))
    const made: number[] = []
    for (const [night, hours] of NIGHTS.entries()) {
      made.push(0)
      // Often, the first tries fail, and the report is late.
      const brokenUntil = schedules[0]!.length === 1 ? 0 : (night * 70) % 175
      let passedMs = 0
      for (const minute of new Set(schedules.flat().sort((a, b) => a - b))) {
        // No timer is exact. So some nights begin a moment earlier than the one before.
        const atMs = minute * 60_000 + ((night * 7919) % 1000)
        await time.advance(atMs - passedMs)
        passedMs = atMs
        const job = (): void => {
          if (minute < brokenUntil) throw new Error('the database is away')
          made[night]! += 1
        }
        const called = replicas.filter(({ minutes }) => minutes.includes(minute))
        await time.runUntilSettled(
          Promise.allSettled(called.map(({ locks }) => locks.once('report', { every: '1d' }, job))),
        )
      }
      await time.advance(hours * HOUR - passedMs)
    }
    expect(made).toEqual(NIGHTS.map(() => 1))
  },
)
