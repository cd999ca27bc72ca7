/**
 * Everything that users get can be printed, copied and written as JSON, and never contains an owner
 * token.
 */

import { inspect } from 'node:util'
import { expect, onTestFinished, test } from 'vitest'
import { MemoryBackend } from '../../src/backends/memory/backend.ts'
import { toRedisBackendError } from '../../src/backends/redis/errors.ts'
import type { Command, CommandResult } from '../../src/contract.ts'
import { channels } from '../../src/core/lease/events.ts'
import { LeaseLostError, StaleFencingTokenError, connect } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { DAILY } from '../harness/helpers/jobs.ts'

class TokenRecordingBackend extends MemoryBackend {
  readonly tokens: string[] = []

  override execute<C extends Command>(
    commands: readonly C[],
  ): readonly Promise<CommandResult<C>>[] {
    for (const command of commands as readonly Command[]) {
      if (command.op === 'acquire') this.tokens.push(command.request.ownerToken)
    }
    return super.execute(commands)
  }
}

function setUp() {
  const backend = new TokenRecordingBackend()
  const locks = closeAfterTest(connect(backend))
  /**
   * The value after `JSON.stringify` and `JSON.parse`. Checks that no form of it contains an owner
   * token.
   */
  const serialize = (value: unknown): unknown => {
    const json = JSON.stringify(value)
    const output =
      json + inspect(value, { depth: Infinity, getters: true }) + inspect(structuredClone(value))
    expect(backend.tokens.length).toBeGreaterThan(0)
    for (const token of backend.tokens) expect(output).not.toContain(token)
    return JSON.parse(json)
  }
  return { locks, serialize }
}

test('a lease is serialized with its fencing token as a string', async () => {
  const { locks, serialize } = setUp()
  await locks.run('a', async (lease) => {
    const expected = {
      name: 'a',
      mode: 'exclusive',
      state: 'held',
      fencingToken: String(lease.fencingToken),
      waited: false,
    }
    expect(serialize(lease)).toMatchObject(expected)
  })
})

test('a multi-lock is serialized with the fencing token of each name', async () => {
  const { locks, serialize } = setUp()
  const multiLease = await locks.acquire(['a', 'b'])
  const fencingTokens = Object.fromEntries(
    [...multiLease.fencingTokens].map(([name, fencingToken]) => [name, String(fencingToken)]),
  )
  expect(serialize(multiLease)).toMatchObject({ names: ['a', 'b'], fencingTokens, waited: true })
})

test('a term and a leader can be serialized', async () => {
  const { locks, serialize } = setUp()
  const term = await locks.election('a').acquire({ label: 'here' })
  expect(serialize(term)).toMatchObject({
    name: 'a',
    mode: 'leader',
    fencingToken: String(term.fencingToken),
  })
  expect(serialize(await locks.election('a').leader())).toMatchObject({
    owner: { label: 'here' },
    fencingToken: String(term.fencingToken),
  })
})

test('an inspection, diagnostics and the result of a job can be serialized', async () => {
  const { locks, serialize } = setUp()
  const { fencingToken } = await locks.acquire('a', { label: 'nightly' })
  const holder = {
    fencingToken: String(fencingToken),
    owner: { label: 'nightly' },
    retained: false,
  }
  expect(serialize(await locks.admin.inspect('a'))).toMatchObject({
    name: 'a',
    holders: [holder],
    waiters: [],
  })
  expect(serialize(await locks.admin.diagnose())).toMatchObject([{ severity: 'ok' }])
  const job = locks.job('b', DAILY, () => 7)
  const scheduledAt = expect.any(String) as string
  expect(serialize(await job.run())).toEqual({ status: 'ran', scheduledAt, value: 7 })
  expect(serialize(await job.run())).toMatchObject({ status: 'done', scheduledAt })
  expect(serialize(await locks.admin.inspectJob('b'))).toMatchObject({
    lastSuccess: { scheduledAt },
  })
})

test('an error is serialized with its fencing tokens as strings', async () => {
  const { locks, serialize } = setUp()
  const lease = await locks.acquire('a')
  const fencingToken = String(lease.fencingToken)
  await lease.release()
  const lost = await lease.renew().catch((error: unknown) => error)
  expect(lost).toBeInstanceOf(LeaseLostError)
  expect(serialize(lost)).toEqual({
    name: 'LeaseLostError',
    code: 'LEASE_LOST',
    lockName: 'a',
    reason: 'released',
    hasResult: false,
    fencingToken,
  })
  const stale = new StaleFencingTokenError('a', 1n, 2n)
  expect(serialize(stale)).toEqual({
    name: 'StaleFencingTokenError',
    code: 'STALE_FENCING_TOKEN',
    lockName: 'a',
    fencingToken: '1',
    latestToken: '2',
  })
})

test('events can be serialized', async () => {
  const { locks, serialize } = setUp()
  const events: unknown[] = []
  const listener = (event: unknown): void => void events.push(event)
  for (const channel of Object.values(channels)) channel.subscribe(listener)
  onTestFinished(() => Object.values(channels).forEach((channel) => channel.unsubscribe(listener)))
  const lease = await locks.acquire('a')
  await lease.release()
  const fencingToken = String(lease.fencingToken)
  expect(serialize(events)).toMatchObject([
    { lockName: 'a', fencingToken },
    { fencingToken, outcome: 'released' },
  ])
})

test('an error of Redis does not show what was sent', () => {
  const command = { name: 'auth', args: ['me', 'secret'] }
  const error = toRedisBackendError(Object.assign(new Error('WRONGPASS invalid'), { command }))
  expect(error.code).toBe('PERMISSION_DENIED')
  expect(inspect(error, { depth: Infinity })).not.toContain('secret')
})
