import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { expect, test } from 'vitest'
import type { Command, CommandResult } from '../../src/contract.ts'
import { executeSingle, handling } from '../helpers/commands.ts'
import { outcomeOf, world } from './helpers.ts'

test('what is asked for while the locks are being closed is refused, and nothing is left behind', async () => {
  const { locks, calls, isFree } = world()
  const lease = await locks.acquire('a')
  let asked: ReturnType<typeof outcomeOf> | undefined
  lease.signal.addEventListener('abort', () => (asked = outcomeOf(locks.acquire('b'))))
  await locks.close()
  expect(asked?.error).toMatchObject({ code: 'CLOSED' })
  expect(calls.filter((op) => op === 'acquire')).toHaveLength(1)
  expect(await isFree('b')).toBe(true)
})

test('a listener that closes the locks once more closes them once', async () => {
  const { locks, calls } = world()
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
      new Promise((resolve) => (land = () => resolve(executeSingle(coordinator, command))))
    const { time, locks, coordinator, isFree } = world({
      wrap: (near) => handling(near, { acquire: late }),
    })
    const asked = outcomeOf(locks.acquire(names as string))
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
  const { time, locks, other } = world({
    plan: () => (hasRun && time.now < 15_000 ? { lose: 'request' } : undefined),
  })
  const job = outcomeOf(locks.job('job', { every: '1d' }, () => (hasRun = true)).run())
  await time.flush()
  await time.runUntilSettled(locks.close())
  await time.advance(60_000)
  expect(job.value).toMatchObject({ status: 'ran', value: true })
  const again = other.locks.job('job', { every: '1d' }, () => {}).run()
  expect(await time.runUntilSettled(again)).toMatchObject({ status: 'done' })
})

test('a lease that reached its maxHold while the server was away does not keep close() until its ttl is over', async () => {
  const { time, locks } = world({
    plan: (op) => (op === 'release' ? { lose: 'request' } : undefined),
  })
  const lease = await locks.acquire('job', { ttl: '1d', margin: '1m', maxHold: '20s' })
  await time.advance(20_000)
  expect(lease.state).toBe('lost')
  await time.runUntilSettled(locks.close(), 3_600_000)
})

test('a job that never began is not done', async () => {
  const { time, locks, other, isFree } = world()
  const close = () => queueMicrotask(() => void locks.close())
  subscribe('holdfast:acquire', close)
  const job = outcomeOf(locks.job('job', { every: '1h' }, () => 'ran').run())
  await time.flush()
  unsubscribe('holdfast:acquire', close)
  expect(job.error).toMatchObject({ code: 'CLOSED' })
  expect(await other.locks.inspectJob('job')).toBeUndefined()
  expect(await isFree('job')).toBe(true)
})
