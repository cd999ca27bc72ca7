import { expect, test } from 'vitest'
import { BackendError } from '../../src/errors.ts'
import { formatError } from '../../src/util/format-error.ts'
import { collectWarnings, createWorld, trackOutcome } from '../harness/helpers/world.ts'

function fail(): never {
  const cause = Object.assign(new Error('refused'), { code: 'ECONNREFUSED' })
  throw new TypeError('fetch failed', { cause })
}

test('jobs, campaigns and late failures of run log the cause', async () => {
  const warnings = collectWarnings()
  const { time, locks } = createWorld()
  let finishWork!: () => void
  const work = new Promise<void>((resolve) => (finishWork = resolve))
  locks.job('sync', { cron: '* * * * *' }, fail).start()
  trackOutcome(
    locks.election('leader').campaign({ onStartedLeading: fail, onStoppedLeading: fail }).done,
  )
  trackOutcome(locks.run('late', { maxHold: '1s' }, () => work.then(fail)))
  await time.advance(120_000)
  finishWork()
  await time.advance(1000)
  for (const code of ['JOB_FAILED', 'CAMPAIGN_RETRYING', 'CAMPAIGN_FAILED', 'LEASE_LOST'])
    expect(warnings.findLast((line) => line.includes(code))).toContain(
      'fetch failed; caused by: refused (ECONNREFUSED)',
    )
})

test('cyclic, huge and unreadable causes give a bounded text', () => {
  const cyclic = new Error('first')
  cyclic.cause = new Error('second', { cause: cyclic })
  expect(formatError(cyclic)).toBe('first; caused by: second')
  let cause: unknown
  for (let id = 0; id < 100; id += 1) cause = new Error(`${id} `.repeat(5000), { cause })
  expect(formatError(cause).length).toBeLessThan(20_000)
  expect(formatError(Object.defineProperty(new Error('top'), 'cause', { get: fail }))).toBe('top')
})

test.for([
  new BackendError('UNKNOWN', 'redis: rejected', { cause: new Error('EVAL SECRET') }),
  new Error('cannot reach redis://:a@SECRET@host'),
  new Error("host=db password='a SECRET'"),
  new Error("ERR unknown command 'AUTH', with args beginning with: 'SECRET'"),
  new Error(`invalid: 17.${'SECRET'.repeat(4)}`),
  Object.assign(new Error('denied'), { command: { args: ['SECRET'] } }),
])('a cause reveals no secret: %s', (cause) => {
  const text = formatError(new Error('failed', { cause }))
  expect(text).toContain('caused by')
  expect(text).not.toContain('SECRET')
})

test.each([
  [new Response('', { status: 503 }), 'sync failed; caused by: status 503'],
  [Object.assign(new Error('failed'), { code: 'E42' }), 'sync failed (E42)'],
])('a cause without a message of its own still adds what it knows', (cause, text) => {
  expect(formatError(new Error('sync failed', { cause }))).toBe(text)
})
