import { expect, test } from 'vitest'
import { isMinor } from './severity.ts'

const FATAL_CHECKERS = {
  'two holders': [
    'broken-promise',
    'detached',
    'exclusion',
    'late-deadline',
    'lease-revocation',
    'lease-sharing',
    'lock-delay',
    'overpromise',
    'plain-key',
    'server-grant',
    'stale-renewal',
  ],
  'a falling token': ['fenced-register', 'fencing-token-order'],
  'an unreported loss': ['loss-detection', 'silent-loss'],
  'a double run': ['job-attempt', 'job-removed', 'job-repeat'],
  'a hang': ['dropped-command', 'hang', 'job-missed', 'job-retry', 'lock-order'],
  'a crash': ['crash', 'script-error', 'unhandled-rejection'],
  'an unknown problem': ['new-checker'],
}

test.for(Object.entries(FATAL_CHECKERS))('%s is fatal, whatever its text', ([, checkers]) => {
  const text = 'p1.2 failed with UNAVAILABLE without a fault'
  expect(checkers.filter((checker) => isMinor({ checker, text }))).toEqual([])
})

test.for([
  ['liveness', 'p1.2 waited for a result beyond 9000'],
  ['liveness', 'a busy loop never ends'],
  ['liveness', 'p1.2 did something new'],
  ['fifo-order', '"a": token 3 was issued after 4'],
  ['fifo-order', '"a": token 4 holds before 3, which waits'],
  ['fifo-order', '"a": token 3 holds, but 2 of 1 are taken'],
  ['operator', 'the force-release at 3.50 returned true, but its target had not ended'],
  ['outcome', 'a write of "a" was applied, but reported as a conflict'],
  ['outcome', 'p1.2 failed with TypeError'],
  ['outcome', 'p1.2 failed with ERR_ASSERTION'],
  ['outcome', 'p1.2 failed with UNKNOWN'],
  ['leaks', '1 entries are left'],
] as const)('%s: "%s" is fatal', ([checker, text]) => {
  expect(isMinor({ checker, text })).toBe(false)
})

test.for([
  ['liveness', 'p1.2 began with 80.5 ms of its lease, not 290'],
  ['liveness', 'p1.2 lasts until 80.5, not 290'],
  ['liveness', 'p1.2 failed with UNAVAILABLE without a fault'],
  ['liveness', 'p1.2 received its grant 80.5 ms late'],
  ['liveness', 'the request of p1.2 stayed in the queue beyond 290'],
  ['fifo-order', '"a": token 3 waits at 80.5, though it fits'],
  ['operator', 'the force-release at 3.50 failed with UNAVAILABLE'],
  ['outcome', 'p1.2 failed with INVALID_CONFIG'],
  ['outcome', 'p1.2 lost its lease (not-found) without a fault'],
  ['leaks', '1 timers are left'],
] as const)('%s: "%s" is minor', ([checker, text]) => {
  expect(isMinor({ checker, text })).toBe(true)
})
