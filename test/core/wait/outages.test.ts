/** A server that starts late or is away for a while. `wait` also covers this time. */
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { expect, onTestFinished, test } from 'vitest'
import type { BackendErrorCode } from '../../../src/errors.ts'
import { BackendError, UnavailableError } from '../../../src/errors.ts'
import type { AcquireOptions, Locks } from '../../../src/index.ts'
import type { Fault } from '../../../harness/proxies/faulty-backend.ts'
import type { ProcessOptions, World } from '../helpers.ts'
import { trackOutcome, createWorld } from '../helpers.ts'

interface Away extends World {
  /** The fault of every request of the process. `undefined`: the server works. */
  fault: Fault | undefined
}

const refused = (code: BackendErrorCode = 'UNAVAILABLE'): Fault => ({
  fail: new BackendError(code, 'it says why'),
})
const SILENT: Fault = { lose: 'request', silent: true }

/** A process whose server works until the test sets a fault. */
function near(options: ProcessOptions = {}): Away {
  const made: Away = { fault: undefined, ...createWorld({ plan: () => made?.fault, ...options }) }
  return made
}

/** A process whose server is away. */
const away = (fault = refused(), options: ProcessOptions = {}): Away =>
  Object.assign(near(options), { fault })

/** All messages of a diagnostics channel, until the end of the test. */
function eventsOf(event: string): unknown[] {
  const heard: unknown[] = []
  const hear = (message: unknown): void => void heard.push(message)
  subscribe(event, hear)
  onTestFinished(() => void unsubscribe(event, hear))
  return heard
}

const WAYS: [string, (locks: Locks, options: AcquireOptions) => Promise<unknown>][] = [
  ['acquire', (locks, options) => locks.acquire('a', options)],
  ['run', (locks, options) => locks.run('a', options, () => 'ran')],
  ['a reader', (locks, options) => locks.readWriteLock('a').readLock().acquire(options)],
  ['a writer', (locks, options) => locks.readWriteLock('a').writeLock().acquire(options)],
  ['permits', (locks, options) => locks.semaphore('a', 2).acquire(options)],
  ['several names', (locks, options) => locks.acquire(['a', 'b'], options)],
  ['a candidate', (locks, options) => locks.election('a').acquire(options)],
]

for (const [server, fault] of [
  ['refuses', refused()],
  ['is silent', SILENT],
] as const) {
  test.each(WAYS)(
    `%s: a server that ${server} is waited for as long as the caller said`,
    async (_, take) => {
      const here = away(fault)
      const patient = trackOutcome(take(here.locks, { wait: '1m' }))
      await here.time.advance(55_000)
      expect(patient.settled).toBe(false)
      here.fault = undefined
      await here.time.advance(5000)
      expect([patient.settled, patient.error]).toEqual([true, undefined])
    },
  )

  test.each(WAYS)(
    `%s: a server that ${server} is an error at the end of the wait`,
    async (_, take) => {
      const { time, locks } = away(fault)
      await expect(time.runUntilSettled(take(locks, { wait: '20s' }))).rejects.toMatchObject({
        code: 'UNAVAILABLE',
      })
      expect(time.now).toBeCloseTo(20_000, -1)
    },
  )

  test.each(WAYS)(
    `%s: without a wait, a server that ${server} is an error after the request timeout`,
    async (_, take) => {
      const { time, locks } = away(fault)
      await expect(time.runUntilSettled(take(locks, {}))).rejects.toMatchObject({
        code: 'UNAVAILABLE',
      })
      expect(time.now).toBeCloseTo(5000, -1)
    },
  )
}

test('the error says for how long the server was away, and why', async () => {
  const { time, locks } = away()
  const text = '"a": the server (memory) did not respond within 60 s: it says why'
  await expect(time.runUntilSettled(locks.acquire('a', { wait: '1m' }))).rejects.toMatchObject({
    message: text,
  })
})

test.each<[string, (locks: Locks, token: string) => Promise<unknown>]>([
  ['inspect', (locks) => locks.inspect('a')],
  ['inspectJob', (locks) => locks.inspectJob('a')],
  ['leader', (locks) => locks.election('a').leader()],
  ['forceRelease', (locks) => locks.forceRelease('a', 1n)],
  ['requestRelease', (locks) => locks.requestRelease('a')],
  ['renew', (locks, token) => locks.renew('a', token, '1m')],
  ['release', (locks, token) => locks.release('a', token)],
])('%s rejects with an UnavailableError if the connection is refused', async (_, call) => {
  const client = near()
  const { token } = await client.locks.acquire('a', { detached: true, ttl: '1m' })
  client.fault = refused()
  const error: unknown = await call(client.locks, token).catch((reason: unknown) => reason)
  expect(error).toBeInstanceOf(UnavailableError)
  expect(error).toMatchObject({ message: 'it says why', lockName: 'a' })
})

test('a try, and what time will not mend, fail at once', async () => {
  const { time, locks } = away()
  const tries = [
    locks.tryAcquire('a'),
    locks.acquire('a', { wait: 0 }),
    locks.tryAcquire(['a', 'b']),
  ]
  const job = locks.job('a', { every: '1h' }, () => {}).run()
  for (const each of [...tries, job])
    await expect(each).rejects.toMatchObject({
      code: 'UNAVAILABLE',
      cause: { code: 'UNAVAILABLE' },
    })
  const denied = away(refused('PERMISSION_DENIED'))
  for (const [, take] of WAYS)
    await expect(take(denied.locks, { wait: '1m' })).rejects.toMatchObject({
      code: 'PERMISSION_DENIED',
    })
  await expect(denied.locks.elect('a').next()).rejects.toMatchObject({ code: 'PERMISSION_DENIED' })
  expect([time.now, denied.time.now]).toEqual([0, 0])
})

test('an error that nobody expects ends a new request. A holder and a waiter ask again', async () => {
  const here = near()
  const lease = await here.time.runUntilSettled(here.locks.acquire('a'))
  const waiter = trackOutcome(here.locks.acquire('a', { wait: '1h' }))
  await here.time.advance(1000)
  here.fault = refused('UNKNOWN')
  await expect(
    here.time.runUntilSettled(here.locks.acquire('b', { wait: '1h' })),
  ).rejects.toMatchObject({
    code: 'UNKNOWN',
  })
  await here.time.advance(5000)
  here.fault = undefined
  await here.time.advance(5000)
  expect([lease.state, waiter.settled]).toEqual(['held', false])
  here.fault = refused('UNKNOWN')
  await here.time.advance(150_000)
  expect([lease.state, waiter.error]).toEqual([
    'lost',
    expect.objectContaining({ code: 'UNKNOWN' }),
  ])
})

test('a release that is answered with an error that nobody expects is sent again', async () => {
  const here = near()
  const lease = await here.time.runUntilSettled(here.locks.acquire('a', { ttl: '1h' }))
  here.fault = refused('UNKNOWN')
  void lease.release()
  await here.time.advance(1000)
  here.fault = undefined
  await here.time.advance(3000)
  expect(await here.time.runUntilSettled(here.locks.tryAcquire('a'))).toBeDefined()
})

test('a server whose memory is full for a while is waited for as well, and is asked with pauses', async () => {
  const heard = eventsOf('holdfast:unavailable')
  const here = away(refused('STORE_FULL'), {
    plan: (op) => (op === 'acquire' ? here.fault : undefined),
  })
  const [waiting, usual] = [
    trackOutcome(here.locks.acquire('a', { wait: '1m' })),
    trackOutcome(here.locks.acquire('a')),
  ]
  await here.time.advance(30_000)
  expect(usual.error).toMatchObject({ code: 'STORE_FULL' })
  expect(heard[0]).toMatchObject({ message: '"a" has to wait: it says why' })
  expect(here.calls.filter((op) => op === 'acquire').length).toBeLessThan(50)
  here.fault = undefined
  await here.time.advance(3000)
  expect(waiting.value?.state).toBe('held')
})

test('whoever stood in the queue before the outage goes on waiting, with a new place', async () => {
  const here = near()
  const first = await here.peer.locks.acquire('a')
  const [waiting, usual] = [
    trackOutcome(here.locks.acquire('a', { wait: '5m' })),
    trackOutcome(here.locks.acquire('a')),
  ]
  await here.time.advance(1000)
  here.fault = refused()
  await here.time.advance(90_000)
  expect(usual.settled).toBe(false)
  await here.time.advance(60_000)
  expect(usual.error).toMatchObject({ code: 'UNAVAILABLE' })
  here.fault = undefined
  await here.time.advance(3000)
  expect((await here.locks.inspect('a'))?.waiters).toHaveLength(1)
  await first.release()
  await here.time.advance(1)
  expect(waiting.value).toMatchObject({ state: 'held', waited: true })
})

test('a wait that ends while the server is away says so, also when somebody held before', async () => {
  const here = near()
  await here.peer.locks.acquire('a')
  const waiting = trackOutcome(here.locks.acquire('a', { wait: '10s' }))
  await here.time.advance(1000)
  here.fault = refused()
  await here.time.advance(9100)
  expect(waiting.error).toMatchObject({
    code: 'UNAVAILABLE',
    message: expect.stringContaining('it says why'),
  })
})

test('a signal or close() ends the waiting for a server at once', async () => {
  const { time, locks } = away()
  const controller = new AbortController()
  const [aborted, closed] = [{ signal: controller.signal }, {}].map((more) =>
    trackOutcome(locks.acquire('a', { wait: '1m', ...more })),
  )
  await time.advance(10_000)
  controller.abort('enough')
  await time.flush()
  expect(aborted!.error).toBe('enough')
  void locks.close()
  await time.flush()
  expect(closed!.error).toMatchObject({ code: 'CLOSED' })
})

test('a long outage does not pile up requests', async () => {
  const { time, locks, calls } = away(SILENT)
  void locks.acquire('a', { wait: '10m' }).catch(() => {})
  await time.advance(300_000)
  // One request at a time, and each takes the whole request timeout.
  expect(calls.length).toBeLessThan(65)
})

test('those who observe hear for how long the server has been away, and why', async () => {
  const heard = eventsOf('holdfast:unavailable')
  const { time, locks } = away()
  void locks.acquire('a', { wait: '1m' }).catch(() => {})
  await time.advance(30_000)
  expect(heard[0]).toEqual({
    lockName: 'a',
    kind: 'lock',
    unavailableMs: 0,
    message: expect.stringContaining('it says why'),
  })
  expect((heard.at(-1) as { unavailableMs: number }).unavailableMs).toBeGreaterThan(20_000)
})

test('elections outlast an outage: candidates, the one who led, and observers', async () => {
  // The default `wait` of locks must not end an election, which goes on for ever.
  const here = near({ wait: '10s' })
  const controller = new AbortController()
  const terms: bigint[] = []
  const seen: (bigint | undefined)[] = []
  const leading = trackOutcome(
    (async () => {
      for await (const term of here.locks.elect('a', { signal: controller.signal })) {
        terms.push(term.fencingToken)
        await new Promise((resolve) => term.signal.addEventListener('abort', resolve))
      }
    })(),
  )
  const observing = trackOutcome(
    (async () => {
      for await (const leader of here.locks.election('a').observe({ signal: controller.signal }))
        seen.push(leader?.fencingToken)
    })(),
  )
  await here.time.advance(1000)
  here.fault = refused()
  await here.time.advance(300_000)
  here.fault = undefined
  await here.time.advance(10_000)
  expect(terms).toHaveLength(2)
  expect(seen.at(-1)).toBe(terms[1])
  here.fault = SILENT
  await here.time.advance(60_000)
  expect([leading.settled, observing.settled]).toEqual([false, false])
  controller.abort()
  await here.time.advance(1)
  expect([observing, leading]).toEqual([1, 2].map(() => ({ settled: true, value: undefined })))
})
