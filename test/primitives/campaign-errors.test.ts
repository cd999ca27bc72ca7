/** Which errors of the server a campaign outlasts. */

import { describe, expect, test } from 'vitest'
import { BackendError, type BackendErrorCode } from '../../src/errors/errors.ts'
import { collectWarnings, createWorld, trackOutcome } from '../harness/helpers/world.ts'
import type { CallKind } from '../harness/proxies/faulty-backend.ts'

const HOUR_MS = 3_600_000

/** Starts a candidate whose commands fail from a call of `refuse` until one of `recover`. */
async function startCandidate(role: 'leader' | 'follower') {
  const warnings = collectWarnings()
  let refusal: { readonly fail: BackendError; readonly only: CallKind | undefined } | undefined
  const world = createWorld({
    plan: (op) => (refusal && (refusal.only ?? op) === op ? { fail: refusal.fail } : undefined),
  })
  const rival =
    role === 'follower'
      ? await world.peer.locks.election('a').acquire({ label: 'rival' })
      : undefined
  const leaders: unknown[] = []
  const candidate = world.locks.election('a').campaign({
    label: 'candidate',
    onStartedLeading() {},
    onNewLeader: ({ owner }) => leaders.push(owner.label),
  })
  const done = trackOutcome(candidate.done)
  await world.time.advance(1)
  return {
    ...world,
    rival,
    candidate,
    done,
    leaders,
    getRetryWarnings: () => warnings.filter((each) => each.includes('CAMPAIGN_RETRYING')),
    refuse(code: BackendErrorCode, only?: CallKind): void {
      refusal = { fail: new BackendError(code, `refused with ${code}`), only }
    },
    recover: (): void => (refusal = undefined),
  }
}

describe.each(['leader', 'follower'] as const)('a %s', (role) => {
  test.for([
    'PERMISSION_DENIED',
    'INVALID_CONFIG',
    'INCOMPATIBLE_VERSION',
    'STORE_CORRUPT',
    'UNKNOWN',
  ] as const)('outlasts %s, with a backoff and one warning', async (code) => {
    const { time, calls, candidate, done, rival, refuse, recover, getRetryWarnings } =
      await startCandidate(role)
    refuse(code)
    await time.advance(300_000)
    expect([done.settled, candidate.isLeader]).toEqual([false, false])
    expect(calls.filter((op) => op === 'acquire').length).toBeLessThan(300)
    expect(getRetryWarnings()).toEqual([expect.stringMatching(`"a".*refused with ${code}`)])
    recover()
    await rival?.release()
    await time.advance(2000)
    expect(candidate.isLeader).toBe(true)
  })

  test('stays in the election while only its renewals are denied', async () => {
    const { time, candidate, done, rival, refuse, recover } = await startCandidate(role)
    refuse('PERMISSION_DENIED', 'renew')
    await time.advance(300_000)
    expect(done.settled).toBe(false)
    recover()
    await rival?.release()
    await time.advance(60_000)
    expect(candidate.isLeader).toBe(true)
  })

  test.for(['stop', 'close'] as const)('ends its retries at once on %s', async (method) => {
    const { time, locks, candidate, done, refuse } = await startCandidate(role)
    refuse('PERMISSION_DENIED')
    await time.advance(60_000)
    const ending = trackOutcome(method === 'stop' ? candidate.stop() : locks.close())
    await time.advance(1)
    expect([ending.settled, done]).toEqual([true, { settled: true, value: undefined }])
  })

  test('leaves the election if the application has closed the backend', async () => {
    const { time, done, refuse } = await startCandidate(role)
    refuse('CLOSED')
    await time.advance(60_000)
    expect(done.error).toMatchObject({ code: 'CLOSED' })
  })
})

test('a leader keeps its term while its observer is denied', async () => {
  const { time, candidate, leaders, refuse, recover, getRetryWarnings } =
    await startCandidate('leader')
  refuse('PERMISSION_DENIED', 'inspect')
  await time.advance(60_000)
  recover()
  await time.advance(2000)
  expect([candidate.isLeader, leaders]).toEqual([true, ['candidate']])
  expect(getRetryWarnings()).toHaveLength(1)
})

test('onNewLeader hears of a change that happened during a denial', async () => {
  const { time, rival, leaders, refuse, recover } = await startCandidate('follower')
  refuse('PERMISSION_DENIED', 'inspect')
  await time.advance(5000)
  await rival?.release()
  await time.advance(5000)
  recover()
  await time.advance(2000)
  expect(leaders).toEqual(['rival', 'candidate'])
})

test('the warning is repeated for another error, and after an hour', async () => {
  const { time, refuse, getRetryWarnings } = await startCandidate('follower')
  refuse('PERMISSION_DENIED')
  await time.advance(60_000)
  refuse('INVALID_CONFIG')
  await time.advance(60_000)
  expect(getRetryWarnings()).toHaveLength(2)
  await time.advance(HOUR_MS)
  expect(getRetryWarnings()).toHaveLength(3)
})

test('a server that allows reads, but refuses the first request, rejects done', async () => {
  collectWarnings()
  const fail = new BackendError('INVALID_CONFIG', 'the server can evict keys')
  const { time, locks } = createWorld({
    plan: (op) => (op === 'acquire' ? { fail, requestMs: 100 } : undefined),
  })
  const { done } = locks.election('a').campaign({ onStartedLeading() {}, onNewLeader() {} })
  await expect(time.runUntilSettled(done)).rejects.toBe(fail)
})
