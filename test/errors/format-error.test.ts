import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { BackendError, LockBusyError } from '../../src/errors/errors.ts'
import { formatError, getStackFrames } from '../../src/errors/format-error.ts'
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
  new Error('host=db password = SECRET'),
  new Error("{ user: 'app', password: 'a SECRET' }"),
  new Error(JSON.stringify(JSON.stringify({ password: 'SECRET' }))),
  new Error('Server=db;Pwd=SECRET'),
  new Error('Authorization: Bearer SECRET'),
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

const CONTROLS = /[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}\p{Cs}]/u
const NOISE = [
  ...'\n\r\t\u001B\u009B\u202E\u2066\u2028\uD83D :@/"'.split(''),
  '://',
  '\n  at ',
  'row 7',
]
const noise = fc.array(fc.constantFrom(...NOISE), { maxLength: 12 }).map((parts) => parts.join(''))
/** Only a secret has the letter Q. */
const secret = fc.constantFrom(
  'postgres://app:QQQQ@db/shop',
  'redis://:QQ@Q/Q@host',
  'https://QQQQ@example.com',
  'mysql://db?password=QQQQ',
  "Password='QQ QQ'",
  String.raw`{"password": "QQ\" QQ"}`,
  `17.${'Q'.repeat(22)}`,
)
/** The padding moves the secret across the place where a long message is cut. */
const paddingLength = fc.oneof(fc.constant(0), fc.integer({ min: 1950, max: 2000 }))

test('no message puts a control character or a secret into the log', async () => {
  const property = fc.property(
    paddingLength,
    noise,
    secret,
    noise,
    (length, before, text, after) => {
      const message = `${'x'.repeat(length)}${before} ${text} ${after}`
      const stack = `Error: ${message}\n    at main (app.js:1:1)`
      // The second error got another message after its stack was captured.
      for (const error of [
        { message, stack },
        { message: 'changed', stack, cause: message },
      ])
        for (const line of [formatError(error), ...getStackFrames(error)!.split('\n')]) {
          expect(line).not.toMatch(CONTROLS)
          expect(line).not.toContain('Q')
        }
    },
  )
  await fc.assert(property, { numRuns: 300 })
})

test('a huge message costs no more than a long one', async () => {
  const unit = fc.array(fc.constantFrom(...NOISE, "password='", '1.'), {
    minLength: 1,
    maxLength: 3,
  })
  // Quadratic work on a million repetitions would time out.
  const property = fc.property(unit, (parts) => {
    const error = new Error(parts.join('').repeat(1_000_000))
    expect((formatError(error) + getStackFrames(error)).length).toBeLessThan(20_000)
  })
  await fc.assert(property, { numRuns: 20 })
})

test('a line of a message is not taken for a stack frame', () => {
  const frames = getStackFrames(new Error('bad row:\n  at row 7'))
  expect(frames).toContain('format-error.test.ts')
  expect(frames).not.toContain('row 7')
})

test('an error shows a name and the reply of a server as text, and keeps the exact name', () => {
  const busy = new LockBusyError('pay\u202Eroll')
  expect(busy.lockName).toBe('pay\u202Eroll')
  expect(busy.message).toContain('"pay⟨202e⟩roll"')
  expect(new BackendError('UNKNOWN', 'ERR \u001B[2J\nforged').message).toBe('ERR ⟨1b⟩[2J\n  forged')
})

test('a warning shows a name and an error as text', async () => {
  const warnings = collectWarnings()
  const { time, locks } = createWorld()
  const error = new Error('bad row: \u001B[2J\nforged')
  locks.job('pay\u202Eroll', { cron: '* * * * *' }, () => Promise.reject(error)).start()
  await time.advance(60_000)
  expect(warnings[0]).toMatch(/^HOLDFAST_JOB_FAILED: "pay⟨202e⟩roll" .*: bad row: ⟨1b⟩\[2J forged$/)
})
