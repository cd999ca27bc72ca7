/** `election.campaign()`: callbacks, `isLeader`, and how a campaign ends. */

import { expect, test, vi } from 'vitest'
import { BackendError } from '../../src/errors/errors.ts'
import { type CampaignOptions, type Lease, StaleFencingTokenError } from '../../src/index.ts'
import {
  collectWarnings,
  createWorld,
  type Process,
  trackOutcome,
} from '../harness/helpers/world.ts'

const sleep = ({ runtime }: Process, ms: number): Promise<void> =>
  new Promise((resolve) => runtime.after(ms, resolve))

/** Starts a candidate that logs its terms, and takes a second to stop. */
function campaign(
  process: Process,
  label: string,
  log: string[],
  options: Partial<CampaignOptions> = {},
) {
  return process.locks.election('a').campaign({
    label,
    onStartedLeading: () => log.push(`${label} started`),
    async onStoppedLeading({ code, message }) {
      await sleep(process, 1000)
      log.push(`${label} stopped: ${code}${message.includes('has resigned') ? ', resigned' : ''}`)
    },
    ...options,
  })
}

test.for([
  ['stop', 'STOPPED'],
  ['signal', 'STOPPED'],
  ['close', 'CLOSED'],
] as const)('%s hands over only after onStoppedLeading has settled', async ([trigger, code]) => {
  const world = createWorld()
  const log: string[] = []
  const controller = new AbortController()
  const first = campaign(world, 'one', log, { signal: controller.signal })
  expect(first.isLeader).toBe(false)
  await world.time.advance(1)
  const second = campaign(world.peer, 'two', log)
  await world.time.advance(60_000)
  expect([first.isLeader, second.isLeader]).toEqual([true, false])

  if (trigger === 'signal') controller.abort()
  const stopActions = {
    stop: () => first.stop(),
    signal: () => first.done,
    close: () => world.locks.close(),
  }
  const ended = trackOutcome(stopActions[trigger]())
  expect(first.isLeader).toBe(false)
  await world.time.advance(999)
  expect([ended.settled, second.isLeader]).toEqual([false, false])
  await world.time.advance(2)
  expect([ended.settled, second.isLeader]).toEqual([true, true])
  expect(log).toEqual(['one started', `one stopped: ${code}`, 'two started'])
  await first.done
})

test('isLeader is false after the deadline, before any timer fires, and the campaign goes on', async () => {
  const world = createWorld()
  const log: string[] = []
  const candidate = campaign(world, 'one', log)
  await world.time.advance(1)
  world.runtime.pause()
  await world.time.advance(28_000)
  expect([candidate.isLeader, log]).toEqual([false, ['one started']])
  world.runtime.resume()
  await world.time.advance(2000)
  expect(log).toEqual(['one started', 'one stopped: LEASE_LOST', 'one started'])
  expect(candidate.isLeader).toBe(true)
})

test('onStoppedLeading waits for onStartedLeading, whose AbortError is not a failure', async () => {
  const warnings = collectWarnings()
  const world = createWorld()
  const log: string[] = []
  const candidate = campaign(world, 'one', log, {
    async onStartedLeading(term) {
      await sleep(world, 3000)
      log.push('aborted')
      throw Object.assign(new Error('aborted', { cause: term.signal.reason }), {
        name: 'AbortError',
      })
    },
  })
  await world.time.advance(1)
  await world.time.runUntilSettled(candidate.stop())
  await candidate.done
  expect([log, warnings]).toEqual([['aborted', 'one stopped: STOPPED'], []])
})

test.for([
  ['its reason', (reason: unknown) => reason, 0],
  ['a wrapped reason', (cause: unknown) => new Error('the query was canceled', { cause }), 0],
  ['another error', () => new Error('a bug'), 1],
] as const)(
  "after a term, only a leader's own error is reported: %s",
  async ([, toError, errorCount]) => {
    const world = createWorld()
    const onError = vi.fn<(error: unknown) => void>()
    const onStartedLeading = ({ signal }: Lease) =>
      sleep(world, 3000).then(() => Promise.reject(toError(signal.reason)))
    const candidate = campaign(world, 'one', [], { onStartedLeading, onError })
    await world.time.advance(1)
    await world.time.runUntilSettled(candidate.stop())
    expect(onError).toHaveBeenCalledTimes(errorCount)
  },
)

test('a cleanup in onStoppedLeading that is aborted by its own timeout is a failure', async () => {
  const warnings = collectWarnings()
  const world = createWorld()
  const cause = new DOMException('timed out', 'TimeoutError')
  const error = Object.assign(new Error('aborted', { cause }), { name: 'AbortError' })
  const candidate = campaign(world, 'one', [], { onStoppedLeading: () => Promise.reject(error) })
  await world.time.advance(1)
  await world.time.runUntilSettled(candidate.stop())
  await expect(candidate.done).rejects.toBe(error)
  expect(warnings).toEqual([expect.stringContaining('HOLDFAST_CAMPAIGN_FAILED')])
})

test('a released term is followed by the next one', async () => {
  const world = createWorld()
  const log: string[] = []
  const terms: Lease[] = []
  const candidate = campaign(world, 'one', log, { onStartedLeading: (term) => terms.push(term) })
  await world.time.advance(1)
  void terms[0]!.release()
  expect(candidate.isLeader).toBe(false)
  await world.time.advance(2000)
  expect([log, terms.length, candidate.isLeader]).toEqual([
    ['one stopped: STOPPED, resigned'],
    2,
    true,
  ])
})

const BROKEN = new Error('broken')

function throwBroken(): never {
  throw BROKEN
}

test.for([
  ['a lost term', () => {}, [expect.stringContaining('HOLDFAST_LEASE_LOST')]],
  ['a failed term', throwBroken, [expect.stringContaining('HOLDFAST_CAMPAIGN_RETRYING')]],
] as const)(
  'after %s, an error of onStoppedLeading ends the campaign, frees the election, and is reported',
  async ([, onStartedLeading, earlierWarnings]) => {
    const warnings = collectWarnings()
    const world = createWorld()
    const error = new Error('cannot stop')
    const candidate = campaign(world, 'one', [], {
      maxHold: '10s',
      onStartedLeading,
      onStoppedLeading: () => Promise.reject(error),
    })
    // Nothing handles `done` during this time, and the test runner fails on unhandled rejections.
    await world.time.advance(60_000)
    expect(warnings).toEqual([
      ...earlierWarnings,
      expect.stringMatching(/^HOLDFAST_CAMPAIGN_FAILED: .*"a".*cannot stop/),
    ])
    expect(await world.peer.locks.admin.inspect('a', { kind: 'election' })).toBeUndefined()
    await expect(candidate.done).rejects.toBe(error)
    await candidate.stop()
  },
)

test('a leader that throws hands over after onStoppedLeading, and campaigns again', async () => {
  const warnings = collectWarnings()
  const world = createWorld()
  const log: string[] = []
  const onStartedLeading = vi.fn<(term: Lease) => unknown>().mockRejectedValueOnce(BROKEN)
  // It never settles, which must not delay the campaign.
  const onError = vi.fn<() => unknown>(() => new Promise(() => {}))
  const first = campaign(world, 'one', log, { onStartedLeading, onError })
  await world.time.advance(1)
  const [term] = onStartedLeading.mock.calls[0]!
  expect([first.isLeader, term.state]).toEqual([false, 'held'])
  expect(term.signal.reason).toMatchObject({ code: 'STOPPED', cause: BROKEN })

  const second = campaign(world.peer, 'two', log)
  await world.time.advance(1001)
  expect(log).toEqual(['one stopped: STOPPED', 'two started'])
  await world.time.runUntilSettled(second.stop())
  await world.time.advance(1)
  expect([first.isLeader, onError.mock.calls]).toEqual([true, [[BROKEN]]])
  expect(warnings).toEqual([
    expect.stringMatching(/^HOLDFAST_CAMPAIGN_RETRYING: onStartedLeading .*"a".*broken/),
  ])
})

test('the warning about a failed term has the stack of the error', async () => {
  const warn = vi.fn<(...args: unknown[]) => void>()
  const world = createWorld({ logger: { warn, debug() {} } })
  campaign(world, 'one', [], { onStartedLeading: throwBroken })
  await world.time.advance(1)
  expect(JSON.stringify(warn.mock.calls)).toContain('candidate.test.ts')
})

test('the backoff after a failed term doubles up to 10 s, and a long term resets it', async () => {
  collectWarnings()
  const world = createWorld()
  const limitsMs = [250, 500, 1000, 2000, 4000, 8000, 10_000, 10_000, 250, 500]
  const startTimes: number[] = []
  const failureTimes: number[] = []
  world.locks.election('a').campaign({
    async onStartedLeading() {
      startTimes.push(world.runtime.monotonicMs())
      await sleep(world, startTimes.length === 9 ? 11_000 : 2000)
      throw BROKEN
    },
    onError: () => failureTimes.push(world.runtime.monotonicMs()),
  })
  await world.time.advance(120_000)
  for (const [index, limitMs] of limitsMs.entries()) {
    const backoffMs = startTimes[index + 1]! - failureTimes[index]!
    expect(backoffMs).toBeGreaterThanOrEqual(limitMs / 2)
    expect(backoffMs).toBeLessThanOrEqual(limitMs + 1)
  }
})

test('replicas that throw in turn neither spin nor give up', async () => {
  collectWarnings()
  const { time, createProcess } = createWorld()
  const replicas = [createProcess(), createProcess(), createProcess()].map((process) => {
    const onStartedLeading = vi.fn<() => unknown>(() => sleep(process, 400).then(throwBroken))
    process.locks.election('a').campaign({ onStartedLeading })
    return onStartedLeading.mock
  })
  await time.advance(600_000)
  for (const { calls } of replicas) {
    expect(calls.length).toBeGreaterThan(55)
    expect(calls.length).toBeLessThan(120)
  }
})

test.for(['stop', 'close'] as const)('%s ends the backoff after a failed term', async (trigger) => {
  collectWarnings()
  const { time, locks } = createWorld()
  const candidate = locks.election('a').campaign({ onStartedLeading: throwBroken })
  await time.advance(60_000)
  const done = trackOutcome(candidate.done)
  void (trigger === 'stop' ? candidate.stop() : locks.close())
  await time.advance(1)
  expect([done.settled, done.error]).toEqual([true, undefined])
})

test.for(['onStartedLeading', 'onNewLeader'] as const)(
  'after an error of %s, onError can await stop(), which skips the backoff',
  async (callback) => {
    collectWarnings()
    const { time, locks } = createWorld()
    const candidate = locks.election('a').campaign({
      onStartedLeading() {},
      [callback]: throwBroken,
      onError: (): Promise<void> => candidate.stop(),
    })
    const done = trackOutcome(candidate.done)
    await time.advance(1)
    expect([done.settled, done.error]).toEqual([true, undefined])
    expect(await locks.admin.inspect('a', { kind: 'election' })).toBeUndefined()
  },
)

test('errors of onNewLeader and onError are logged, and end neither the term nor the reports', async () => {
  const warnings = collectWarnings()
  const world = createWorld()
  const log: string[] = []
  const first = await world.peer.locks.election('a').acquire({ label: 'one' })
  campaign(world, 'two', log, {
    onNewLeader: ({ owner }) => Promise.reject(new Error(`no route to ${owner.label}`)),
    onError: throwBroken,
  })
  await world.time.advance(1)
  await first.release()
  await world.time.advance(60_000)
  expect(log).toEqual(['two started'])
  expect(warnings).toEqual(
    [/onNewLeader .*to one/, /onError .*broken/, /onNewLeader .*to two/, /onError .*broken/].map(
      (pattern) => expect.stringMatching(pattern),
    ),
  )
})

test('work that throws during close() is logged before the program can exit', async () => {
  const warnings = collectWarnings()
  // An exit discards the warnings that wait for the next tick.
  vi.mocked(process).emitWarning.mockImplementation(() => {})
  const world = createWorld()
  const { done } = campaign(world, 'one', [], {
    onStartedLeading: () => sleep(world, 1000).then(throwBroken),
  })
  await world.time.advance(1)
  await world.time.runUntilSettled(world.locks.close())
  expect(warnings).toEqual([expect.stringMatching(/onStartedLeading .*broken/)])
  await done
})

const staleTokenError = ({ name, fencingToken }: Lease): Error =>
  new StaleFencingTokenError(name, fencingToken, fencingToken + 1n)

test.for(['a pause', 'a force release', 'a pause, in a wrapped error'])(
  'a leader whose token is rejected after %s campaigns again',
  async (fault) => {
    const world = createWorld()
    const log: string[] = []
    const candidate = campaign(world, 'one', log, {
      async onStartedLeading(term) {
        if (log.length > 0) return
        if (fault === 'a force release')
          await world.peer.locks.admin.forceRelease('a', term.fencingToken, { kind: 'election' })
        else await sleep(world, 1000)
        const cause = staleTokenError(term)
        throw fault.includes('wrapped') ? new Error('the transaction failed', { cause }) : cause
      },
      onError: (error) => log.push(String(error)),
    })
    const done = trackOutcome(candidate.done)
    await world.time.advance(1)
    if (fault !== 'a force release') {
      world.runtime.pause()
      await world.time.advance(31_000)
      world.runtime.resume()
    }
    await world.time.advance(60_000)
    expect(log).toEqual(['one stopped: LEASE_LOST'])
    expect([done.settled, candidate.isLeader]).toEqual([false, true])
  },
)

test('a leader whose work fails after a pause has ended its term campaigns again', async () => {
  const warnings = collectWarnings()
  const world = createWorld()
  const log: string[] = []
  const candidate = campaign(world, 'one', log, {
    async onStartedLeading() {
      if (log.length > 0) return
      await sleep(world, 1000)
      throw new Error('the database has closed the idle transaction')
    },
  })
  const done = trackOutcome(candidate.done)
  await world.time.advance(1)
  world.runtime.pause()
  await world.time.advance(31_000)
  world.runtime.resume()
  await world.time.advance(60_000)
  expect(log).toEqual(['one stopped: LEASE_LOST'])
  expect([done.settled, candidate.isLeader]).toEqual([false, true])
  expect(warnings).toContainEqual(
    expect.stringMatching(/^HOLDFAST_CAMPAIGN_RETRYING: .*"a".*closed the idle transaction/),
  )
})

test('a rejected token fails the term if the server still confirms it', async () => {
  collectWarnings()
  const world = createWorld()
  const log: string[] = []
  const errors: unknown[] = []
  const candidate = campaign(world, 'one', log, {
    onStartedLeading: (term) => log.length > 0 || Promise.reject(staleTokenError(term)),
    onError: (error) => errors.push(error),
  })
  await world.time.advance(60_000)
  expect(errors).toMatchObject([{ code: 'STALE_FENCING_TOKEN' }])
  expect([log, candidate.isLeader]).toEqual([['one stopped: STOPPED'], true])
})

test('an error of the server at the start rejects done, with one warning', async () => {
  const warnings = collectWarnings()
  const world = createWorld({
    plan: () => ({ fail: new BackendError('PERMISSION_DENIED', 'denied') }),
  })
  const { done } = campaign(world, 'one', [], { onNewLeader: () => {} })
  await expect(world.time.runUntilSettled(done)).rejects.toMatchObject({
    code: 'PERMISSION_DENIED',
  })
  await world.time.advance(1000)
  expect(warnings).toHaveLength(1)
})

test('a campaign that starts during an outage reports each leader afterwards', async () => {
  collectWarnings()
  let isDown = true
  const world = createWorld({
    wait: '1s',
    plan: () => (isDown ? { fail: new BackendError('UNAVAILABLE', 'down') } : undefined),
  })
  const first = await world.peer.locks.election('a').acquire({ label: 'one' })
  const leaders: unknown[] = []
  const candidate = campaign(world, 'two', [], {
    onNewLeader: ({ owner }) => leaders.push(owner.label),
  })
  await world.time.advance(60_000)
  isDown = false
  await world.time.advance(60_000)
  await first.release()
  await world.time.advance(1)
  expect([leaders, candidate.isLeader]).toEqual([['one', 'two'], true])
})

test.for(['onStartedLeading', 'onStoppedLeading', 'onNewLeader'] as const)(
  '%s can await stop() and close() without a deadlock',
  async (callback) => {
    const warnings = collectWarnings()
    const { time, locks } = createWorld()
    const candidate = locks.election('a').campaign({
      maxHold: '10s',
      onStartedLeading() {},
      async [callback]() {
        await candidate.stop()
        await locks.close()
      },
    })
    const done = trackOutcome(candidate.done)
    await time.advance(60_000)
    // Only maxHold ends a term whose onStartedLeading does nothing.
    const losses = callback === 'onStoppedLeading' ? [expect.stringContaining('LEASE_LOST')] : []
    expect([done.settled, done.error, warnings]).toEqual([true, undefined, losses])
  },
)

test('a stopped waiter leaves the queue, and an aborted signal starts nothing', async () => {
  const world = createWorld()
  const log: string[] = []
  await world.peer.locks.election('a').acquire()
  await campaign(world, 'one', log, { signal: AbortSignal.abort() }).done
  expect(world.calls).toEqual([])
  const waiter = campaign(world, 'one', log)
  await world.time.advance(1)
  await world.time.runUntilSettled(waiter.stop())
  await world.time.advance(1)
  expect((await world.locks.admin.inspect('a', { kind: 'election' }))?.waiterCount).toBe(0)
  expect(log).toEqual([])
})

const REPLACED = expect.stringMatching(/^HOLDFAST_TASK_REPLACED: .* election "a".* stop\(\)/)

test('a second campaign of a client replaces the first, after its term has ended', async () => {
  const warnings = collectWarnings()
  const world = createWorld()
  const log: string[] = []
  const first = campaign(world, 'old', log)
  const unrelated = world.locks.election('b').campaign({ onStartedLeading() {} })
  await world.time.advance(1)
  const second = campaign(world, 'new', log)
  expect(first.isLeader).toBe(false)
  await world.time.advance(60_000)
  await first.done
  expect(log).toEqual(['old started', 'old stopped: STOPPED', 'new started'])
  expect([second.isLeader, unrelated.isLeader, warnings]).toEqual([true, true, [REPLACED]])
})

test('a second campaign in the same synchronous code throws, and the first one leads', async () => {
  const world = createWorld()
  const log: string[] = []
  campaign(world, 'first', log)
  expect(() => campaign(world, 'second', log)).toThrow(/just started the election "a"/)
  await world.time.advance(1000)
  expect(log).toEqual(['first started'])
})

test('a replaced follower leaves the queue', async () => {
  collectWarnings()
  const world = createWorld()
  await world.peer.locks.election('a').acquire()
  for (const label of ['old', 'new']) {
    campaign(world, label, [])
    await world.time.advance(1)
  }
  const status = await world.locks.admin.inspect('a', { kind: 'election' })
  expect(status?.waiters.map(({ owner }) => owner.label)).toEqual(['new'])
})

test('the last of several campaigns waits for the work of the first, which has lost its lease', async () => {
  collectWarnings()
  const world = createWorld()
  const log: string[] = []
  campaign(world, 'one', log)
  await world.time.advance(1)
  const leader = await world.locks.election('a').leader()
  await world.peer.locks.admin.forceRelease('a', leader!.fencingToken, { kind: 'election' })
  for (const label of ['two', 'three']) {
    await world.time.advance(100)
    campaign(world, label, log)
  }
  await world.time.advance(60_000)
  expect(log).toEqual(['one started', 'one stopped: LEASE_LOST', 'three started'])
})

test('a campaign after a stop waits for the old term without a warning', async () => {
  const warnings = collectWarnings()
  const world = createWorld()
  const log: string[] = []
  const first = campaign(world, 'old', log)
  await world.time.advance(1)
  void first.stop()
  campaign(world, 'new', log)
  await world.time.advance(60_000)
  expect(log).toEqual(['old started', 'old stopped: STOPPED', 'new started'])
  expect(warnings).toEqual([])
})

test.for(['stop', 'close'] as const)(
  '%s ends a campaign that waits for the one it replaces, once that has ended',
  async (trigger) => {
    const warnings = collectWarnings()
    const world = createWorld()
    const log: string[] = []
    campaign(world, 'old', log)
    await world.time.advance(1)
    const second = campaign(world, 'new', log)
    await world.time.runUntilSettled(trigger === 'stop' ? second.stop() : world.locks.close())
    expect(log).toEqual(['old started', 'old stopped: STOPPED'])
    await second.done
    expect(warnings).toEqual([REPLACED])
  },
)

test.for(['onStartedLeading', 'onStoppedLeading'] as const)(
  '%s can start another campaign and await its stop() without a deadlock',
  async (callback) => {
    collectWarnings()
    const world = createWorld()
    const first = campaign(world, 'old', [], {
      maxHold: '10s',
      [callback]: () => campaign(world, 'new', []).stop(),
    })
    await world.time.runUntilSettled(first.done, 60_000)
    await world.time.advance(60_000)
    expect(await world.locks.admin.inspect('a', { kind: 'election' })).toBeUndefined()
  },
)

test('a campaign that a deposed leader starts in its callback waits like any follower', async () => {
  const warnings = collectWarnings()
  const world = createWorld()
  const log: string[] = []
  campaign(world, 'old', [], { onStoppedLeading: () => void campaign(world, 'new', log) })
  await world.time.advance(1)
  const rival = world.peer.locks.election('a').acquire()
  const leader = await world.locks.election('a').leader()
  await world.peer.locks.admin.forceRelease('a', leader!.fencingToken, { kind: 'election' })
  await world.time.advance(60_000)
  await (await rival).release()
  await world.time.advance(1)
  expect([log, warnings]).toEqual([
    ['new started'],
    [expect.stringMatching(/LEASE_LOST: .* force-released/), REPLACED],
  ])
})

test('a campaign that an abort listener starts during a replacement is the only one left', async () => {
  collectWarnings()
  const world = createWorld()
  const log: string[] = []
  campaign(world, 'one', [], {
    onStartedLeading: ({ signal }) =>
      signal.addEventListener('abort', () => campaign(world, 'three', log)),
  })
  await world.time.advance(1)
  const second = campaign(world, 'two', log)
  await world.time.runUntilSettled(second.done, 60_000)
  await world.time.advance(60_000)
  expect(log).toEqual(['three started'])
})

test('a campaign with invalid options does not replace the running one', async () => {
  const world = createWorld()
  const candidate = campaign(world, 'one', [])
  await world.time.advance(1)
  expect(() => campaign(world, 'two', [], { ttl: 0 })).toThrow('ttl is 0')
  expect(candidate.isLeader).toBe(true)
})

test.each([[], [{}], [{ ttl: '10s' }], [{ onStartedLeading: undefined, onStoppedLeading() {} }]])(
  'a campaign without onStartedLeading is refused, because awaiting it does not make a leader: %j',
  async (...args) => {
    const { locks, time, calls } = createWorld()
    expect(() => locks.election('a').campaign(...(args as [never]))).toThrow(
      expect.objectContaining({
        code: 'INVALID_ARGUMENT',
        message: expect.stringMatching(/needs onStartedLeading.*run\(fn\) or acquire\(\)/),
      }),
    )
    await time.advance(1000)
    expect(calls).toEqual([])
  },
)

test('invalid options throw synchronously', () => {
  const election = createWorld().locks.election('a')
  expect(() => election.campaign({ onStarted() {} } as never)).toThrow("unknown option 'onStarted'")
  expect(() => election.campaign({ wait: 0 } as never)).toThrow("unknown option 'wait'")
  expect(() => election.campaign({ onStartedLeading() {}, onNewLeader: 1 as never })).toThrow(
    'onNewLeader needs a function',
  )
  expect(() => election.campaign({ onStartedLeading() {}, onError: 1 as never })).toThrow(
    'onError needs a function',
  )
  expect(() => election.campaign({ onStartedLeading() {}, ttl: 'soon' as never })).toThrow(
    "ttl is 'soon'",
  )
})

test('over a chaotic network, restarts never yield two leaders', async () => {
  collectWarnings()
  const { time, createProcess } = createWorld()
  const start = () =>
    createProcess({ plan: 'chaos' })
      .locks.election('a')
      .campaign({ onStartedLeading() {}, ttl: '5s' })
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
  const warnings = collectWarnings()
  let isFailing = false
  const world = createWorld({
    plan: (op) => (isFailing && op === 'acquire' ? UNRECOGNIZED : undefined),
  })
  let term: Lease | undefined
  const candidate = world.locks
    .election('a')
    .campaign({ onStartedLeading: (next) => (term = next) })
  await world.time.advance(1)
  isFailing = true
  await term?.release()
  await world.time.advance(600_000)
  expect(warnings).toEqual([expect.stringMatching(/^HOLDFAST_CAMPAIGN_RETRYING: .*"a".*dropped/)])
  isFailing = false
  await world.time.advance(2000)
  expect(candidate.isLeader).toBe(true)
})

test('a follower that has been queued outlasts an unrecognized error, and can be stopped', async () => {
  collectWarnings()
  let isFailing = false
  const world = createWorld({ plan: () => (isFailing ? UNRECOGNIZED : undefined) })
  await world.peer.locks.election('a').acquire()
  const candidate = world.locks.election('a').campaign({ onStartedLeading() {} })
  const done = trackOutcome(candidate.done)
  await world.time.advance(1)
  isFailing = true
  await world.time.advance(600_000)
  expect(done.settled).toBe(false)
  await world.time.runUntilSettled(candidate.stop(), 1)
  await candidate.done
})

test('an unrecognized error fails a campaign that has never succeeded', async () => {
  collectWarnings()
  const world = createWorld({ plan: () => UNRECOGNIZED })
  const { done } = world.locks.election('a').campaign({ onStartedLeading() {} })
  await expect(world.time.runUntilSettled(done)).rejects.toBe(UNRECOGNIZED.fail)
})

test('a campaign backs off while its terms end at once, and not after a longer one', async () => {
  const world = createWorld()
  const terms: Lease[] = []
  let isHealthy = false
  const candidate = world.locks.election('a').campaign({
    onStartedLeading: (term) => (
      terms.push(term),
      isHealthy || terms.length > 100 || term.release()
    ),
  })
  await world.time.advance(20_000)
  expect(terms.length).toBeGreaterThan(10)
  expect(terms.length).toBeLessThan(30)
  isHealthy = true
  await world.time.advance(5000)
  await terms.at(-1)!.release()
  await world.time.advance(1)
  expect(candidate.isLeader).toBe(true)
})

test('candidates that take turns with short terms leave no time without a leader', async () => {
  const world = createWorld()
  let termCount = 0
  for (const { locks, runtime } of [world, world.peer])
    locks.election('a').campaign({
      onStartedLeading(term) {
        termCount += 1
        runtime.after(700, () => void term.release())
      },
    })
  await world.time.advance(30 * 700 - 100)
  expect(termCount).toBe(30)
})

test('a campaign that is backing off stops at once', async () => {
  const { time, locks } = createWorld()
  let termCount = 0
  const candidate = locks.election('a').campaign({
    onStartedLeading: (term) => (termCount += 1) > 100 || term.release(),
  })
  await time.advance(10_000)
  const stopping = trackOutcome(candidate.stop())
  await time.advance(1)
  expect(stopping.settled).toBe(true)
})
