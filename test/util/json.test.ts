/** Everything that users get can be printed, copied and written as JSON, and never contains an owner token. */
import { inspect } from 'node:util'
import { expect, onTestFinished, test } from 'vitest'
import type { Command, Outcome } from '../../src/contract.ts'
import { MemoryBackend } from '../../src/backends/memory/index.ts'
import { redisError } from '../../src/backends/redis/errors.ts'
import { channels } from '../../src/core/events.ts'
import { LeaseLostError, StaleFenceError, connect } from '../../src/index.ts'
import { forTest } from '../helpers/for-test.ts'

class Witness extends MemoryBackend {
  readonly tokens: string[] = []

  override execute<C extends Command>(commands: readonly C[]): readonly Promise<Outcome<C>>[] {
    for (const command of commands as readonly Command[]) {
      if (command.verb === 'join') this.tokens.push(command.entry.id)
    }
    return super.execute(commands)
  }
}

function printable() {
  const backend = new Witness()
  const locks = forTest(connect(backend))
  /** The value after `JSON.stringify` and `JSON.parse`. Checks that no form of it contains an owner token. */
  const written = (value: unknown): unknown => {
    const json = JSON.stringify(value)
    const shown = json + inspect(value, { depth: Infinity, getters: true }) + inspect(structuredClone(value))
    expect(backend.tokens.length).toBeGreaterThan(0)
    for (const token of backend.tokens) expect(shown).not.toContain(token)
    return JSON.parse(json)
  }
  return { locks, written }
}

test('a lease is written with its fence as text', async () => {
  const { locks, written } = printable()
  await locks.run('a', async (lease) => {
    const said = { name: 'a', mode: 'exclusive', state: 'held', fence: String(lease.fence), waited: false }
    expect(written(lease)).toMatchObject(said)
  })
})

test('a set of names is written with the fence of each', async () => {
  const { locks, written } = printable()
  const set = await locks.acquire(['a', 'b'])
  const fences = Object.fromEntries([...set.fences].map(([name, fence]) => [name, String(fence)]))
  expect(written(set)).toMatchObject({ names: ['a', 'b'], fences, waited: true })
})

test('a term and a leader can be written', async () => {
  const { locks, written } = printable()
  const term = await locks.election('a').acquire({ label: 'here' })
  expect(written(term)).toMatchObject({ name: 'a', mode: 'leader', fence: String(term.fence) })
  expect(written(await locks.election('a').leader())).toMatchObject({
    who: { label: 'here' },
    fence: String(term.fence),
  })
})

test('an inspection, findings and the result of once can be written', async () => {
  const { locks, written } = printable()
  const { fence } = await locks.acquire('a', { label: 'nightly' })
  const holder = { fence: String(fence), who: { label: 'nightly' }, lingering: false }
  expect(written(await locks.inspect('a'))).toMatchObject({ name: 'a', holders: [holder], waiters: [] })
  expect(written(await locks.diagnose())).toMatchObject([{ level: 'ok' }])
  expect(written(await locks.once('b', { every: '1m' }, () => 7))).toEqual({ ran: true, value: 7 })
})

test('an error is written with its fences as text', async () => {
  const { locks, written } = printable()
  const lease = await locks.acquire('a')
  const fence = String(lease.fence)
  await lease.release()
  const lost = await lease.renew().catch((error: unknown) => error)
  expect(lost).toBeInstanceOf(LeaseLostError)
  expect(written(lost)).toEqual({ name: 'LeaseLostError', code: 'LEASE_LOST', lock: 'a', reason: 'released', fence })
  const stale = new StaleFenceError('a', 1n, 2n)
  expect(written(stale)).toEqual({ name: 'StaleFenceError', code: 'STALE_FENCE', lock: 'a', fence: '1', newest: '2' })
})

test('events can be written', async () => {
  const { locks, written } = printable()
  const heard: unknown[] = []
  const hear = (event: unknown): void => void heard.push(event)
  for (const each of Object.values(channels)) each.subscribe(hear)
  onTestFinished(() => Object.values(channels).forEach((each) => each.unsubscribe(hear)))
  const lease = await locks.acquire('a')
  await lease.release()
  const fence = String(lease.fence)
  expect(written(heard)).toMatchObject([
    { name: 'a', fence },
    { fence, outcome: 'released' },
  ])
})

test('an error of Redis does not show what was sent', () => {
  const command = { name: 'auth', args: ['me', 'secret'] }
  const error = redisError(Object.assign(new Error('WRONGPASS invalid'), { command }))
  expect(error.code).toBe('DENIED')
  expect(inspect(error, { depth: Infinity })).not.toContain('secret')
})
