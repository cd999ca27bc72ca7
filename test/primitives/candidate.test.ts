/** `election.campaign()`: callbacks, `isLeader`, and how a campaign ends. */
import { expect, test } from 'vitest'
import type { CampaignOptions, Lease } from '../../src/index.ts'
import { BackendError, StaleFencingTokenError } from '../../src/index.ts'
import type { Process } from '../core/helpers.ts'
import { trackOutcome, collectWarnings, createWorld } from '../core/helpers.ts'

const pause = ({ runtime }: Process, ms: number): Promise<void> =>
  new Promise((resolve) => runtime.after(ms, resolve))

/** Starts a candidate that logs its terms, and takes a second to stop. */
function campaign(process: Process, label: string, log: string[], options: CampaignOptions = {}) {
  return process.locks.election('a').campaign({
    label,
    onStartedLeading: () => log.push(`${label} started`),
    async onStoppedLeading({ code }) {
      await pause(process, 1000)
      log.push(`${label} stopped: ${code}`)
    },
    ...options,
  })
}

test.for([
  ['stop', 'STOP_REQUESTED'],
  ['signal', 'STOP_REQUESTED'],
  ['close', 'CLOSED'],
] as const)('%s hands over only after onStoppedLeading has settled', async ([how, code]) => {
  const here = createWorld()
  const log: string[] = []
  const controller = new AbortController()
  const first = campaign(here, 'one', log, { signal: controller.signal })
  expect(first.isLeader).toBe(false)
  await here.time.advance(1)
  const second = campaign(here.peer, 'two', log)
  await here.time.advance(60_000)
  expect([first.isLeader, second.isLeader]).toEqual([true, false])

  if (how === 'signal') controller.abort()
  const ending = {
    stop: () => first.stop(),
    signal: () => first.done,
    close: () => here.locks.close(),
  }
  const ended = trackOutcome(ending[how]())
  expect(first.isLeader).toBe(false)
  await here.time.advance(999)
  expect([ended.settled, second.isLeader]).toEqual([false, false])
  await here.time.advance(2)
  expect([ended.settled, second.isLeader]).toEqual([true, true])
  expect(log).toEqual(['one started', `one stopped: ${code}`, 'two started'])
  await first.done
})

test('isLeader is false after the deadline, before any timer fires, and the campaign goes on', async () => {
  const here = createWorld()
  const log: string[] = []
  const candidate = campaign(here, 'one', log)
  await here.time.advance(1)
  here.runtime.pause()
  await here.time.advance(28_000)
  expect([candidate.isLeader, log]).toEqual([false, ['one started']])
  here.runtime.resume()
  await here.time.advance(2000)
  expect(log).toEqual(['one started', 'one stopped: LEASE_LOST', 'one started'])
  expect(candidate.isLeader).toBe(true)
})

test('onStoppedLeading waits for onStartedLeading, whose AbortError is not a failure', async () => {
  const warned = collectWarnings()
  const here = createWorld()
  const log: string[] = []
  const candidate = campaign(here, 'one', log, {
    async onStartedLeading(term) {
      await pause(here, 3000)
      log.push('aborted')
      throw Object.assign(new Error('aborted', { cause: term.signal.reason }), {
        name: 'AbortError',
      })
    },
  })
  await here.time.advance(1)
  await here.time.runUntilSettled(candidate.stop())
  await candidate.done
  expect([log, warned]).toEqual([['aborted', 'one stopped: STOP_REQUESTED'], []])
})

test('a cleanup in onStoppedLeading that is aborted by its own timeout is a failure', async () => {
  const warned = collectWarnings()
  const here = createWorld()
  const cause = new DOMException('timed out', 'TimeoutError')
  const error = Object.assign(new Error('aborted', { cause }), { name: 'AbortError' })
  const candidate = campaign(here, 'one', [], { onStoppedLeading: () => Promise.reject(error) })
  await here.time.advance(1)
  await here.time.runUntilSettled(candidate.stop())
  await expect(candidate.done).rejects.toBe(error)
  expect(warned).toEqual([expect.stringContaining('HOLDFAST_CAMPAIGN_FAILED')])
})

test('a released term is followed by the next one', async () => {
  const here = createWorld()
  const log: string[] = []
  const terms: Lease[] = []
  const candidate = campaign(here, 'one', log, { onStartedLeading: (term) => terms.push(term) })
  await here.time.advance(1)
  void terms[0]!.release()
  expect(candidate.isLeader).toBe(false)
  await here.time.advance(2000)
  expect([log, terms.length, candidate.isLeader]).toEqual([['one stopped: RESIGNED'], 2, true])
})

test.for(['onStartedLeading', 'onStoppedLeading', 'onNewLeader'] as const)(
  'an error of %s ends the campaign, frees the election, and is reported',
  async (callback) => {
    const warned = collectWarnings()
    const here = createWorld()
    const log: string[] = []
    const error = new Error('broken')
    const candidate = campaign(here, 'one', log, {
      maxHold: '10s',
      [callback]: () => Promise.reject(error),
    })
    // Nothing handles `done` during this time, and the test runner fails on unhandled rejections.
    await here.time.advance(60_000)
    expect(warned).toEqual([expect.stringMatching(/^HOLDFAST_CAMPAIGN_FAILED: .*"a".*broken/)])
    expect(await here.peer.locks.inspect('a', { kind: 'election' })).toBeUndefined()
    expect(log.includes('one stopped: STOP_REQUESTED')).toBe(callback !== 'onStoppedLeading')
    await expect(candidate.done).rejects.toBe(error)
    await candidate.stop()
  },
)

const staleTokenError = ({ name, fencingToken }: Lease): Error =>
  new StaleFencingTokenError(name, fencingToken, fencingToken + 1n)

test.for(['a pause', 'a force release', 'a pause, in a wrapped error'])(
  'a leader whose token is rejected after %s campaigns again',
  async (fault) => {
    const here = createWorld()
    const log: string[] = []
    const candidate = campaign(here, 'one', log, {
      async onStartedLeading(term) {
        if (log.length > 0) return
        if (fault === 'a force release')
          await here.peer.locks.forceRelease('a', term.fencingToken, { kind: 'election' })
        else await pause(here, 1000)
        const cause = staleTokenError(term)
        throw fault.includes('wrapped') ? new Error('the transaction failed', { cause }) : cause
      },
    })
    const done = trackOutcome(candidate.done)
    await here.time.advance(1)
    if (fault !== 'a force release') {
      here.runtime.pause()
      await here.time.advance(31_000)
      here.runtime.resume()
    }
    await here.time.advance(60_000)
    expect(log).toEqual(['one stopped: LEASE_LOST'])
    expect([done.settled, candidate.isLeader]).toEqual([false, true])
  },
)

test('a rejected token fails the campaign if the server still confirms the term', async () => {
  collectWarnings()
  const here = createWorld()
  const { done } = campaign(here, 'one', [], {
    onStartedLeading: (term) => Promise.reject(staleTokenError(term)),
  })
  await expect(here.time.runUntilSettled(done)).rejects.toMatchObject({
    code: 'STALE_FENCING_TOKEN',
  })
})

test('a permanent error of the server rejects done, with one warning', async () => {
  const warned = collectWarnings()
  const here = createWorld({
    plan: () => ({ fail: new BackendError('PERMISSION_DENIED', 'denied') }),
  })
  const { done } = campaign(here, 'one', [], { onNewLeader: () => {} })
  await expect(here.time.runUntilSettled(done)).rejects.toMatchObject({ code: 'PERMISSION_DENIED' })
  await here.time.advance(1000)
  expect(warned).toHaveLength(1)
})

test('a campaign that starts during an outage reports each leader afterwards', async () => {
  collectWarnings()
  let isDown = true
  const here = createWorld({
    wait: '1s',
    plan: () => (isDown ? { fail: new BackendError('UNAVAILABLE', 'down') } : undefined),
  })
  const first = await here.peer.locks.election('a').acquire({ label: 'one' })
  const leaders: unknown[] = []
  const candidate = campaign(here, 'two', [], {
    onNewLeader: ({ owner }) => leaders.push(owner.label),
  })
  await here.time.advance(60_000)
  isDown = false
  await here.time.advance(60_000)
  await first.release()
  await here.time.advance(1)
  expect([leaders, candidate.isLeader]).toEqual([['one', 'two'], true])
})

test.for(['onStartedLeading', 'onStoppedLeading', 'onNewLeader'] as const)(
  '%s can await stop() and close() without a deadlock',
  async (callback) => {
    const warned = collectWarnings()
    const { time, locks } = createWorld()
    const candidate = locks.election('a').campaign({
      maxHold: '10s',
      async [callback]() {
        await candidate.stop()
        await locks.close()
      },
    })
    const done = trackOutcome(candidate.done)
    await time.advance(60_000)
    expect([done.settled, done.error, warned]).toEqual([true, undefined, []])
  },
)

test('a stopped waiter leaves the queue, and an aborted signal starts nothing', async () => {
  const here = createWorld()
  const log: string[] = []
  await here.peer.locks.election('a').acquire()
  await campaign(here, 'one', log, { signal: AbortSignal.abort() }).done
  expect(here.calls).toEqual([])
  const waiter = campaign(here, 'one', log)
  await here.time.advance(1)
  await here.time.runUntilSettled(waiter.stop())
  await here.time.advance(1)
  expect((await here.locks.inspect('a', { kind: 'election' }))?.waiterCount).toBe(0)
  expect(log).toEqual([])
})

test('invalid options throw synchronously', () => {
  const election = createWorld().locks.election('a')
  expect(() => election.campaign({ onStarted() {} } as never)).toThrow("unknown option 'onStarted'")
  expect(() => election.campaign({ wait: 0 } as never)).toThrow("unknown option 'wait'")
  expect(() => election.campaign({ onNewLeader: 1 as never })).toThrow(
    'onNewLeader needs a function',
  )
  expect(() => election.campaign({ ttl: 'soon' as never })).toThrow("ttl is 'soon'")
})

test('over a chaotic network, restarts never yield two leaders', async () => {
  collectWarnings()
  const { time, createProcess } = createWorld()
  const start = () => createProcess({ plan: 'chaos' }).locks.election('a').campaign({ ttl: '5s' })
  const candidates = [start(), start(), start()]
  let restartCount = 0
  for (let step = 1; step <= 300; step += 1) {
    await time.advance(100)
    const leaders = candidates.filter(({ isLeader }) => isLeader)
    expect(leaders.length).toBeLessThanOrEqual(1)
    if (step % 10 !== 0 || !leaders[0]) continue
    void leaders[0].stop()
    candidates.push(start())
    restartCount += 1
  }
  expect(restartCount).toBeGreaterThan(3)
})

const UNRECOGNIZED = { fail: new BackendError('UNKNOWN', 'the database is being dropped') }

test('after a term, a campaign retries an unrecognized error, and warns once', async () => {
  const warned = collectWarnings()
  let isFailing = false
  const here = createWorld({
    plan: (op) => (isFailing && op === 'acquire' ? UNRECOGNIZED : undefined),
  })
  let term: Lease | undefined
  const candidate = here.locks.election('a').campaign({ onStartedLeading: (next) => (term = next) })
  await here.time.advance(1)
  isFailing = true
  await term?.release()
  await here.time.advance(600_000)
  expect(warned).toEqual([expect.stringMatching(/^HOLDFAST_CAMPAIGN_RETRYING: .*"a".*dropped/)])
  isFailing = false
  await here.time.advance(2000)
  expect(candidate.isLeader).toBe(true)
})

test('a follower that has been queued outlasts an unrecognized error, and can be stopped', async () => {
  collectWarnings()
  let isFailing = false
  const here = createWorld({ plan: () => (isFailing ? UNRECOGNIZED : undefined) })
  await here.peer.locks.election('a').acquire()
  const candidate = here.locks.election('a').campaign()
  const done = trackOutcome(candidate.done)
  await here.time.advance(1)
  isFailing = true
  await here.time.advance(600_000)
  expect(done.settled).toBe(false)
  await here.time.runUntilSettled(candidate.stop(), 1)
  await candidate.done
})

test('an unrecognized error fails a campaign that has never succeeded', async () => {
  collectWarnings()
  const here = createWorld({ plan: () => UNRECOGNIZED })
  const { done } = here.locks.election('a').campaign()
  await expect(here.time.runUntilSettled(done)).rejects.toBe(UNRECOGNIZED.fail)
})
