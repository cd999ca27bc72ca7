import { expect, test } from 'vitest'
import {
  chooseError,
  type FailedWait,
  type OutageSummary,
} from '../../../src/core/wait/choose-error.ts'
import { BackendError, UnavailableError, LockBusyError } from '../../../src/errors/errors.ts'

const WITH_WAIT = { name: 'a', ttlMs: 30_000, waitMs: 8000, hasExplicitTimeout: true }
const WITHOUT_WAIT = { ...WITH_WAIT, waitMs: Infinity, hasExplicitTimeout: false }
const TRY = { ...WITH_WAIT, waitMs: 0, hasExplicitTimeout: false }

const LOAD = {
  backendKind: 'redis',
  inFlightCount: 8,
  queuedCount: 1200,
  silentMs: 20,
  latencyMs: 1500,
  timeoutDetail: '',
}
const CONTENDED = { waitedMs: 8000, isContended: true, load: LOAD }

const BLOCKERS = { ahead: 2, holder: 'web-1 pid 7' }
const REFUSED = new BackendError('UNAVAILABLE', 'connection refused')
const BARE_TIMEOUT =
  '"a" was not granted within 8.0 s. Either a holder is slow, or there are too many callers. Try again, or see docs/troubleshooting.md#a-lock-is-stuck.'

interface Case {
  readonly when: string
  readonly options?: typeof WITH_WAIT
  readonly wait: Partial<FailedWait>
  readonly message: string
}

/** Returns a silence after progress, just short of the request timeout, with `changes` applied. */
function createOutage(changes: Partial<OutageSummary> = {}): OutageSummary {
  return {
    backendKind: 'redis',
    cause: undefined,
    durationMs: 4999,
    requestTimeoutMs: 5000,
    ...changes,
  }
}

test.each<Case & { readonly fields?: Partial<LockBusyError> }>([
  { when: 'others are queued, but the caller is not yet', wait: {}, message: BARE_TIMEOUT },
  { when: 'its request has expired', wait: { hasExpired: true }, message: BARE_TIMEOUT },
  {
    when: 'it is queued',
    wait: { blockers: { ...BLOCKERS, expiryHint: 'Its lease expires in 3 s.' } },
    message:
      '"a" was not granted within 8.0 s (holders and waiters ahead: 2), and is held by web-1 pid 7. Its lease expires in 3 s. Either a holder is slow, or there are too many callers. Try again, or see docs/troubleshooting.md#a-lock-is-stuck.',
    fields: BLOCKERS,
  },
  {
    when: 'it waits for itself',
    wait: { blockers: { ...BLOCKERS, selfDeadlock: 'The caller holds it.' } },
    message:
      '"a" was not granted within 8.0 s (holders and waiters ahead: 2), and is held by web-1 pid 7. The caller holds it.',
    fields: { ...BLOCKERS, isSelfDeadlock: true },
  },
  {
    when: 'a command is pending for a contended lock',
    wait: { outage: createOutage(), blockers: BLOCKERS },
    message: BARE_TIMEOUT,
  },
])('the error is LOCK_BUSY if $when', ({ wait, message, fields }) => {
  const error = chooseError(WITH_WAIT, { ...CONTENDED, ...wait })
  expect(error).toBeInstanceOf(LockBusyError)
  const unknown = { ahead: undefined, holder: undefined, isSelfDeadlock: false }
  expect(error).toMatchObject({ lockName: 'a', waitedMs: 8000, message, ...unknown, ...fields })
})

test.each<Case>([
  {
    when: 'a silence has lasted for the request timeout, even for a queued caller',
    wait: { outage: createOutage({ durationMs: 5000 }), blockers: BLOCKERS },
    message: '"a": the server (redis) did not respond within 5.0 s',
  },
  {
    when: 'the server has never replied',
    wait: {
      waitedMs: 200,
      isContended: false,
      load: { ...LOAD, silentMs: Infinity },
      outage: createOutage({ durationMs: 200 }),
    },
    message:
      '"a": the server (redis) did not respond within 200 ms (commands in flight: 8, queued: 1,200, no reply yet)',
  },
  {
    when: 'the server is slow, and has said nothing about the lock',
    wait: { isContended: false },
    message:
      '"a": the server (redis) is slow: it answers other requests, but not this one within 8.0 s (commands in flight: 8, queued: 1,200, last reply 20 ms ago, recent latency 1.5 s). It is unknown whether the lock is free. Allow a longer wait, or see docs/edge-cases.md#slow-servers',
  },
  {
    when: 'its recent latency exceeds the wait',
    wait: { waitedMs: 1000, isContended: false, load: { ...LOAD, silentMs: 2500 } },
    message:
      '"a": the server (redis) is slow: it answers other requests, but not this one within 1.0 s (commands in flight: 8, queued: 1,200, last reply 2.5 s ago, recent latency 1.5 s). It is unknown whether the lock is free. Allow a longer wait, or see docs/edge-cases.md#slow-servers',
  },
  {
    when: 'a fast server has fallen silent',
    wait: { waitedMs: 1000, isContended: false, load: { ...LOAD, silentMs: 1200, latencyMs: 2 } },
    message:
      '"a": the server (redis) did not respond within 1.0 s (commands in flight: 8, queued: 1,200, last reply 1.2 s ago, recent latency 2 ms)',
  },
  {
    when: 'connections have failed for less than a second',
    wait: { outage: createOutage({ durationMs: 999, cause: REFUSED }) },
    message: '"a": the server (redis) is unavailable: connection refused',
  },
  {
    when: 'connections have failed for a second',
    wait: { outage: createOutage({ durationMs: 1000, cause: REFUSED }) },
    message: '"a": the server (redis) has been unavailable for 1.0 s: connection refused',
  },
  {
    when: 'a caller without a wait meets an outage',
    options: WITHOUT_WAIT,
    wait: { outage: createOutage({ durationMs: 5000 }) },
    message:
      '"a": the server (redis) did not respond within 5.0 s. Check the server and its address. To retry during an outage, set wait',
  },
  {
    when: 'a try meets an outage',
    options: TRY,
    wait: { outage: createOutage({ durationMs: 0, cause: REFUSED }) },
    message: '"a": the server (redis) is unavailable: connection refused',
  },
  {
    when: 'the grant of a try has expired',
    options: TRY,
    wait: { hasExpired: true, isContended: false },
    message:
      '"a": connecting and waiting for the reply used up the ttl of 30 s; use a longer ttl or wait',
  },
])('the error is UNAVAILABLE if $when', ({ options = WITH_WAIT, wait, message }) => {
  const error = chooseError(options, { ...CONTENDED, ...wait })
  expect(error).toBeInstanceOf(UnavailableError)
  expect(error).toMatchObject({ lockName: 'a', message })
  expect(error.cause).toBe(wait.outage?.cause)
})

test.each(['STORE_FULL', 'NOT_REPLICATED', 'UNKNOWN'] as const)(
  'the error %s of the server is passed on as it is',
  (code) => {
    const cause = new BackendError(code, 'the reason')
    const wait = { ...CONTENDED, outage: createOutage({ cause }), blockers: BLOCKERS }
    expect(chooseError(WITH_WAIT, wait)).toBe(cause)
  },
)
