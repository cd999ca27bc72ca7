/** Everything that users get can be printed, copied and written as JSON, and never contains an owner token. */
import { inspect } from 'node:util'
import { expect, onTestFinished, test } from 'vitest'
import type { Command, CommandResult } from '../../src/contract.ts'
import { MemoryBackend } from '../../src/backends/memory/index.ts'
import { toRedisBackendError } from '../../src/backends/redis/errors.ts'
import { channels } from '../../src/core/lease/events.ts'
import { LeaseLostError, StaleFencingTokenError, connect } from '../../src/index.ts'
import { closeAfterTest } from '../helpers/cleanup.ts'
import { DAILY } from '../helpers/jobs.ts'

class Witness extends MemoryBackend {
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

function printable() {
  const backend = new Witness()
  const locks = closeAfterTest(connect(backend))
  /** The value after `JSON.stringify` and `JSON.parse`. Checks that no form of it contains an owner token. */
  const written = (value: unknown): unknown => {
    const json = JSON.stringify(value)
    const shown =
      json + inspect(value, { depth: Infinity, getters: true }) + inspect(structuredClone(value))
    expect(backend.tokens.length).toBeGreaterThan(0)
    for (const token of backend.tokens) expect(shown).not.toContain(token)
    return JSON.parse(json)
  }
  return { locks, written }
}

test('a lease is written with its fence as text', async () => {
  const { locks, written } = printable()
  await locks.run('a', async (lease) => {
    const said = {
      name: 'a',
      mode: 'exclusive',
      state: 'held',
      fencingToken: String(lease.fencingToken),
      waited: false,
    }
    expect(written(lease)).toMatchObject(said)
  })
})

test('a set of names is written with the fence of each', async () => {
  const { locks, written } = printable()
  const set = await locks.acquire(['a', 'b'])
  const fencingTokens = Object.fromEntries(
    [...set.fencingTokens].map(([name, fencingToken]) => [name, String(fencingToken)]),
  )
  expect(written(set)).toMatchObject({ names: ['a', 'b'], fencingTokens, waited: true })
})

test('a term and a leader can be written', async () => {
  const { locks, written } = printable()
  const term = await locks.election('a').acquire({ label: 'here' })
  expect(written(term)).toMatchObject({
    name: 'a',
    mode: 'leader',
    fencingToken: String(term.fencingToken),
  })
  expect(written(await locks.election('a').leader())).toMatchObject({
    owner: { label: 'here' },
    fencingToken: String(term.fencingToken),
  })
})

test('an inspection, findings and the result of once can be written', async () => {
  const { locks, written } = printable()
  const { fencingToken } = await locks.acquire('a', { label: 'nightly' })
  const holder = {
    fencingToken: String(fencingToken),
    owner: { label: 'nightly' },
    retained: false,
  }
  expect(written(await locks.inspect('a'))).toMatchObject({
    name: 'a',
    holders: [holder],
    waiters: [],
  })
  expect(written(await locks.diagnose())).toMatchObject([{ severity: 'ok' }])
  const job = locks.job('b', DAILY, () => 7)
  const period = { start: expect.any(String) as string, end: expect.any(String) as string }
  expect(written(await job.run())).toEqual({ status: 'ran', period, value: 7 })
  expect(written(await job.run())).toMatchObject({ status: 'done', period })
  expect(written(await locks.inspectJob('b'))).toMatchObject({ lastSuccess: { period } })
})

test('an error is written with its fences as text', async () => {
  const { locks, written } = printable()
  const lease = await locks.acquire('a')
  const fencingToken = String(lease.fencingToken)
  await lease.release()
  const lost = await lease.renew().catch((error: unknown) => error)
  expect(lost).toBeInstanceOf(LeaseLostError)
  expect(written(lost)).toEqual({
    name: 'LeaseLostError',
    code: 'LEASE_LOST',
    lockName: 'a',
    reason: 'released',
    hasResult: false,
    fencingToken,
  })
  const stale = new StaleFencingTokenError('a', 1n, 2n)
  expect(written(stale)).toEqual({
    name: 'StaleFencingTokenError',
    code: 'STALE_FENCING_TOKEN',
    lockName: 'a',
    fencingToken: '1',
    latestToken: '2',
  })
})

test('events can be written', async () => {
  const { locks, written } = printable()
  const heard: unknown[] = []
  const hear = (event: unknown): void => void heard.push(event)
  for (const each of Object.values(channels)) each.subscribe(hear)
  onTestFinished(() => Object.values(channels).forEach((each) => each.unsubscribe(hear)))
  const lease = await locks.acquire('a')
  await lease.release()
  const fencingToken = String(lease.fencingToken)
  expect(written(heard)).toMatchObject([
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
