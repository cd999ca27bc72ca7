import { describe, expect, test, vi } from 'vitest'
import {
  ConnectionManager,
  FIRST_HEDGE_DELAY_MS,
  MAX_RIVALRY_MS,
  RIVAL_INTERVAL_MS,
  SETUP_TIMEOUT_MS,
} from '../../../src/backend-kit/connection/connection-manager.ts'
import type { LookupTracker } from '../../../src/backend-kit/connection/lookup-tracker.ts'
import { BackendError } from '../../../src/errors/errors.ts'
import { simulatedTime } from '../../../src/testing/simulated.ts'

const NO_REPLY = new BackendError('UNAVAILABLE', 'unresponsive')

interface ManualSetup {
  readonly closing: AbortSignal
  readonly lookups: LookupTracker
  finish(): void
  fail(error: BackendError): void
}

/** Creates a manager whose set-ups the test ends. A connection is the index of its set-up. */
function createManager() {
  const time = simulatedTime()
  const setups: ManualSetup[] = []
  const manager = new ConnectionManager<number>(
    time.runtime(),
    (_, closing, _onSlow, lookups) =>
      new Promise((resolve, fail) => {
        const index = setups.length
        setups.push({ closing, lookups, finish: () => resolve(index), fail })
      }),
  )
  /** Resolves with the connection that a request was sent on, or with its error. */
  const request = (): Promise<unknown> =>
    manager.use(async (index) => index).catch((error: unknown) => error)
  const requestAndReset = async (): Promise<void> => {
    const result = request()
    manager.reset(NO_REPLY)
    expect(await result).toBe(NO_REPLY)
  }
  const listLiveSetups = (): number[] =>
    setups.flatMap(({ closing }, index) => (closing.aborted ? [] : [index]))
  return { time, setups, manager, request, requestAndReset, listLiveSetups }
}

test.each([
  ['a slow set-up survives any number of resets', 0],
  ['a dead set-up is overtaken by the newest one', 5],
])('%s, and at most two are in progress', async (_, winner) => {
  const { setups, request, requestAndReset, listLiveSetups } = createManager()
  for (let count = 0; count < 5; count += 1) await requestAndReset()
  const result = request()
  expect(listLiveSetups()).toEqual([0, 5])
  setups[winner]!.finish()
  expect(await result).toBe(winner)
  expect(listLiveSetups()).toEqual([winner])
})

test('the timeout of an old set-up does not fail the requests that wait for a newer one', async () => {
  const { time, setups, request, requestAndReset, listLiveSetups } = createManager()
  await requestAndReset()
  await time.advance(SETUP_TIMEOUT_MS - 1)
  const result = request()
  await time.advance(2)
  expect(listLiveSetups()).toEqual([1])
  setups[1]!.finish()
  expect(await result).toBe(1)
})

test('a new client gets past a dead set-up without a reset', async () => {
  const { time, setups, request, listLiveSetups } = createManager()
  const result = request()
  await time.advance(FIRST_HEDGE_DELAY_MS)
  expect(listLiveSetups()).toEqual([0, 1])
  setups[1]!.finish()
  expect(await result).toBe(1)
  expect(listLiveSetups()).toEqual([1])
})

test('a slow first set-up succeeds although the server refuses a second connection', async () => {
  const { time, setups, request } = createManager()
  const result = request()
  await time.advance(FIRST_HEDGE_DELAY_MS)
  setups[1]!.fail(new BackendError('UNKNOWN', 'too many connections'))
  await time.advance(1)
  setups[0]!.finish()
  expect(await result).toBe(0)
})

test.for(['opens', 'fails'])('a first set-up that %s in time is not hedged', async (outcome) => {
  const { time, setups, request } = createManager()
  void request()
  if (outcome === 'opens') setups[0]!.finish()
  else setups[0]!.fail(NO_REPLY)
  await time.advance(SETUP_TIMEOUT_MS)
  expect(setups).toHaveLength(1)
})

test('a permanent error of a slow set-up is reported', async () => {
  const { setups, request, requestAndReset } = createManager()
  await requestAndReset()
  const result = request()
  const denied = new BackendError('PERMISSION_DENIED', 'wrong password')
  setups[0]!.fail(denied)
  expect(await result).toBe(denied)
})

test('close aborts all set-ups, and starts no more', async () => {
  const { manager, request, requestAndReset, listLiveSetups } = createManager()
  await requestAndReset()
  const result = request()
  const closed = new BackendError('CLOSED', 'closed')
  manager.close(closed)
  expect([await result, await request()]).toEqual([closed, closed])
  expect(listLiveSetups()).toEqual([])
})

test('a partial outage keeps the connection in use until its successor is open, then rejects stalled requests', async () => {
  const { time, setups, manager, request, listLiveSetups } = createManager()
  const first = request()
  setups[0]!.finish()
  await first
  const stalled = manager.use(() => new Promise(() => {})).catch((error: unknown) => error)
  manager.replaceIfDead({ error: NO_REPLY, isPartial: true })
  expect(await request()).toBe(0)
  setups[1]!.finish()
  expect(await time.runUntilSettled(stalled)).toBe(NO_REPLY)
  expect(await request()).toBe(1)
  expect(listLiveSetups()).toEqual([1])
})

/** Creates a manager with a stream and two requests in flight, whose connection races a set-up. */
async function startRace(isPartial = false) {
  const fixture = createManager()
  const { manager, setups, request } = fixture
  const first = request()
  setups[0]!.finish()
  await first
  const stream = manager.useForStream(() => new Promise(() => {})).catch((error: unknown) => error)
  const send = () => {
    let answer!: () => void
    const promise = new Promise<void>((resolve) => (answer = resolve))
    return { answer, outcome: manager.use(() => promise).catch((error: unknown) => error) }
  }
  const [oldest, later] = [send(), send()]
  const onDead = vi.fn<() => void>()
  manager.replaceIfDead({ error: NO_REPLY, isPartial, onDead })
  return { ...fixture, stream, oldest, later, onDead }
}

test('the reply to the oldest request wins the race, although a stream is older', async () => {
  const { oldest, onDead, request, listLiveSetups } = await startRace()
  oldest.answer()
  await oldest.outcome
  expect(listLiveSetups()).toEqual([0])
  expect(await request()).toBe(0)
  expect(onDead).not.toHaveBeenCalled()
})

test.for(['opens', 'fails'])(
  'a connection that answers only a later request loses, if the first set-up %s',
  async (outcome) => {
    const { time, setups, stream, oldest, later, onDead, request } = await startRace()
    later.answer()
    await later.outcome
    if (outcome === 'opens') setups[1]!.finish()
    else setups[1]!.fail(new BackendError('UNAVAILABLE', 'too many connections'))
    await time.advance(1000)
    // A set-up that has failed is repeated.
    setups[2]?.finish()
    expect([await oldest.outcome, await stream]).toEqual([NO_REPLY, NO_REPLY])
    expect(onDead).toHaveBeenCalledOnce()
    expect(await request()).toBe(outcome === 'opens' ? 1 : 2)
  },
)

test('a failed set-up does not interrupt the healthy shards', async () => {
  const { time, setups, request } = await startRace(true)
  setups[1]!.fail(NO_REPLY)
  await time.advance(1000)
  expect(await request()).toBe(0)
})

test('a long outage has a moment without a set-up, in which the process can exit', async () => {
  const { time, setups, request, requestAndReset, listLiveSetups } = createManager()
  for (let elapsedMs = 0; elapsedMs <= SETUP_TIMEOUT_MS; elapsedMs += 4500) {
    await requestAndReset()
    await time.advance(4500)
  }
  await requestAndReset()
  expect(await request()).toBe(NO_REPLY)
  expect(listLiveSetups()).toEqual([])
  await time.advance(100)
  const result = request()
  setups.at(-1)!.finish()
  expect(await result).toBe(setups.length - 1)
})

describe('a set-up that hangs', () => {
  /** Loses a connection that has had a reply. Set-up 1 then hangs, and a request waits for it. */
  async function loseConnection(isNeededByHolder = true) {
    const fixture = createManager()
    const { manager, request, setups } = fixture
    const first = request()
    setups[0]!.finish()
    await first
    manager.isNeededByHolder = isNeededByHolder
    manager.disconnect(NO_REPLY)
    return { ...fixture, result: request() }
  }

  test('gets a fresh rival each second while the client holds a lock', async () => {
    const { time, setups, result, listLiveSetups } = await loseConnection()
    for (const rival of [2, 3, 4]) {
      await time.advance(RIVAL_INTERVAL_MS)
      expect(listLiveSetups()).toEqual([1, rival])
    }
    setups[4]!.finish()
    expect(await result).toBe(4)
    await time.advance(10 * RIVAL_INTERVAL_MS)
    expect([setups.length, listLiveSetups()]).toEqual([5, [4]])
  })

  test('gets none while the client is idle', async () => {
    const { time, setups } = await loseConnection(false)
    await time.advance(SETUP_TIMEOUT_MS - 1)
    expect(setups).toHaveLength(2)
  })

  test('loses its rival with the last lock', async () => {
    const { time, manager, listLiveSetups } = await loseConnection()
    await time.advance(RIVAL_INTERVAL_MS)
    manager.isNeededByHolder = false
    await time.advance(RIVAL_INTERVAL_MS)
    expect(listLiveSetups()).toEqual([1])
  })

  test('is overtaken by a hedge that needs longer than a rival lasts', async () => {
    const { time, setups, manager, request, listLiveSetups } = await loseConnection()
    manager.reset(NO_REPLY)
    const result = request()
    await time.advance(3 * RIVAL_INTERVAL_MS)
    expect(listLiveSetups()).toEqual([1, 2, 5])
    setups[2]!.finish()
    expect(await result).toBe(2)
  })

  test('keeps its requests waiting if a rival is refused, and gets the next rival', async () => {
    const { time, setups, result } = await loseConnection()
    await time.advance(RIVAL_INTERVAL_MS)
    setups[2]!.fail(new BackendError('UNAVAILABLE', 'too many connections'))
    await time.advance(RIVAL_INTERVAL_MS)
    setups[3]!.finish()
    expect(await result).toBe(3)
  })

  test('gets no rival during its DNS lookup', async () => {
    const { time, setups, listLiveSetups } = await loseConnection()
    const lookup = Promise.withResolvers<void>()
    void setups[1]!.lookups.track('db.example', lookup.promise)
    await time.advance(5 * RIVAL_INTERVAL_MS)
    expect(listLiveSetups()).toEqual([1])
    lookup.resolve()
    await time.advance(RIVAL_INTERVAL_MS)
    expect(listLiveSetups()).toEqual([1, 2])
  })

  test('gets no more rivals after a long silence', async () => {
    const { time, setups, request } = await loseConnection()
    await time.advance(MAX_RIVALRY_MS)
    const count = setups.length
    void request()
    await time.advance(SETUP_TIMEOUT_MS - 1)
    expect(setups).toHaveLength(count + 1)
  })
})
