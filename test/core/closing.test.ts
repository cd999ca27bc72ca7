import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { expect, test } from 'vitest'
import type { Command, CommandResult } from '../../src/contract.ts'
import { executeSingle, interceptCommands } from '../helpers/commands.ts'
import { trackOutcome, createWorld } from './helpers.ts'

test('what is asked for while the locks are being closed is refused, and nothing is left behind', async () => {
  const { locks, calls, isFree } = createWorld()
  const lease = await locks.acquire('a')
  let asked: ReturnType<typeof trackOutcome> | undefined
  lease.signal.addEventListener('abort', () => (asked = trackOutcome(locks.acquire('b'))))
  await locks.close()
  expect(asked?.error).toMatchObject({ code: 'CLOSED' })
  expect(calls.filter((op) => op === 'acquire')).toHaveLength(1)
  expect(await isFree('b')).toBe(true)
})

test('a listener that closes the locks once more closes them once', async () => {
  const { locks, calls } = createWorld()
  const lease = await locks.acquire('a')
  let again: Promise<void> | undefined
  lease.on('lost', () => void (again = locks.close()))
  await locks.close()
  await again
  expect(calls.filter((op) => op === 'release')).toHaveLength(1)
})

test.each([['a'], [['a', 'b']]])(
  'a request for %j that lands when it has been left is left once more',
  async (names) => {
    let land = (): void => {}
    // The request still arrives at the server, although this process has closed its side.
    const late = <C extends Command>(command: C): Promise<CommandResult<C>> =>
      new Promise((resolve) => (land = () => resolve(executeSingle(sharedBackend, command))))
    const { time, locks, sharedBackend, isFree } = createWorld({
      wrap: (near) => interceptCommands(near, { acquire: late }),
    })
    const asked = trackOutcome(locks.acquire(names as string))
    await time.advance(100)
    const closing = locks.close()
    await time.advance(100)
    land()
    await time.runUntilSettled(closing)
    expect(asked.error).toMatchObject({ code: 'CLOSED' })
    expect(await isFree('a')).toBe(true)
  },
)

test('a job that was done while the server was away is not done again, though the locks were closed meanwhile', async () => {
  let hasRun = false
  const { time, locks, peer } = createWorld({
    plan: () => (hasRun && time.now < 15_000 ? { lose: 'request' } : undefined),
  })
  const job = trackOutcome(locks.job('job', { every: '1d' }, () => (hasRun = true)).run())
  await time.flush()
  await time.runUntilSettled(locks.close())
  await time.advance(60_000)
  expect(job.value).toMatchObject({ status: 'ran', value: true })
  const again = peer.locks.job('job', { every: '1d' }, () => {}).run()
  expect(await time.runUntilSettled(again)).toMatchObject({ status: 'done' })
})

test('a lease that reached its maxHold while the server was away does not keep close() until its ttl is over', async () => {
  const { time, locks } = createWorld({
    plan: (op) => (op === 'release' ? { lose: 'request' } : undefined),
  })
  const lease = await locks.acquire('job', { ttl: '1d', margin: '1m', maxHold: '20s' })
  await time.advance(20_000)
  expect(lease.state).toBe('lost')
  await time.runUntilSettled(locks.close(), 3_600_000)
})

test('a job that never began is not done', async () => {
  const { time, locks, peer, isFree } = createWorld()
  const close = () => queueMicrotask(() => void locks.close())
  subscribe('holdfast:acquire', close)
  const job = trackOutcome(locks.job('job', { every: '1h' }, () => 'ran').run())
  await time.flush()
  unsubscribe('holdfast:acquire', close)
  expect(job.error).toMatchObject({ code: 'CLOSED' })
  expect(await peer.locks.inspectJob('job')).toBeUndefined()
  expect(await isFree('job')).toBe(true)
})
