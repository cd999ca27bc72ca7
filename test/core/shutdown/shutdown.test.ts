import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { expect, test } from 'vitest'
import type { Command, CommandResult } from '../../../src/contract.ts'
import { executeSingle, interceptCommands } from '../../harness/helpers/commands.ts'
import { trackOutcome, createWorld } from '../../harness/helpers/world.ts'

test('an acquire during close() is rejected, and leaves no request behind', async () => {
  const { locks, calls, isFree } = createWorld()
  const lease = await locks.acquire('a')
  let acquiring: ReturnType<typeof trackOutcome> | undefined
  lease.signal.addEventListener('abort', () => (acquiring = trackOutcome(locks.acquire('b'))))
  await locks.close()
  expect(acquiring?.error).toMatchObject({ code: 'CLOSED' })
  expect(calls.filter((op) => op === 'acquire')).toHaveLength(1)
  expect(await isFree('b')).toBe(true)
})

test('a listener that calls close() again causes no second release', async () => {
  const { locks, calls } = createWorld()
  const lease = await locks.acquire('a')
  let secondClose: Promise<void> | undefined
  lease.on('lost', () => void (secondClose = locks.close()))
  await locks.close()
  await secondClose
  expect(calls.filter((op) => op === 'release')).toHaveLength(1)
})

test.each([['a'], [['a', 'b']]])(
  'an acquire for %j that arrives after its cancellation is cancelled again',
  async (names) => {
    let deliver = (): void => {}
    // The request still arrives at the server, although this process has closed its side.
    const delayCommand = <C extends Command>(command: C): Promise<CommandResult<C>> =>
      new Promise((resolve) => (deliver = () => resolve(executeSingle(sharedBackend, command))))
    const { time, locks, sharedBackend, isFree } = createWorld({
      wrap: (backend) => interceptCommands(backend, { acquire: delayCommand }),
    })
    const acquiring = trackOutcome(locks.acquire(names as string))
    await time.advance(100)
    const closing = locks.close()
    await time.advance(100)
    deliver()
    await time.runUntilSettled(closing)
    expect(acquiring.error).toMatchObject({ code: 'CLOSED' })
    expect(await isFree('a')).toBe(true)
  },
)

test('a job that succeeded during an outage does not run again, even if the client was closed meanwhile', async () => {
  let hasRun = false
  const { time, locks, peer } = createWorld({
    ttl: '30s',
    plan: () => (hasRun && time.now < 15_000 ? { lose: 'request' } : undefined),
  })
  const job = trackOutcome(locks.job('job', { cron: '@daily' }, () => (hasRun = true)).run())
  await time.flush()
  await time.runUntilSettled(locks.close())
  await time.advance(60_000)
  expect(job.value).toMatchObject({ status: 'ran', value: true })
  const rerun = peer.locks.job('job', { cron: '@daily' }, () => {}).run()
  expect(await time.runUntilSettled(rerun)).toMatchObject({ status: 'done' })
})

test('a lease that reached its maxHold during an outage does not block close() until its ttl elapses', async () => {
  const { time, locks } = createWorld({
    plan: (op) => (op === 'release' ? { lose: 'request' } : undefined),
  })
  const lease = await locks.acquire('job', { ttl: '1d', margin: '1m', maxHold: '20s' })
  await time.advance(20_000)
  expect(lease.state).toBe('lost')
  await time.runUntilSettled(locks.close(), 3_600_000)
})

test('a job that never started is not recorded as done', async () => {
  const { time, locks, peer, isFree } = createWorld()
  const close = () => queueMicrotask(() => void locks.close())
  subscribe('holdfast:acquire', close)
  const job = trackOutcome(locks.job('job', { cron: '@hourly' }, () => 'ran').run())
  await time.flush()
  unsubscribe('holdfast:acquire', close)
  expect(job.error).toMatchObject({ code: 'CLOSED' })
  expect(await peer.locks.admin.inspectJob('job')).toMatchObject({
    lastSuccess: undefined,
    lastFailure: undefined,
  })
  expect(await isFree('job')).toBe(true)
})
