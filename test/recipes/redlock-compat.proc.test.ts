/** Runs the same program with redlock 5, with redlock 4, and with the compatible classes of holdfast. */
import { createRequire } from 'node:module'
import { setTimeout as sleep } from 'node:timers/promises'
import { Redis } from 'ioredis'
import { afterAll, describe, expect, onTestFinished, test } from 'vitest'
import type { RedlockAbortSignal } from '../../src/adapters/redlock-compat.ts'
import { ExecutionError, Redlock, ResourceLockedError } from '../../src/adapters/redlock-compat.ts'
import { RedisServer } from '../helpers/redis.ts'

const require = createRequire(import.meta.url)
const server = await RedisServer.start()
afterAll(() => server.end())

/** The interface that both versions share. */
interface Lock {
  readonly expiration: number
  release(): Promise<unknown>
  extend(duration: number): Promise<Lock>
}
interface Client {
  acquire(resources: string[], duration: number): Promise<Lock>
  using<T>(
    resources: string[],
    duration: number,
    work: (signal: RedlockAbortSignal) => Promise<T>,
  ): Promise<T>
}
type Make = new (clients: Redis[], settings?: object) => Client

const { default: Redlock5 } = require('redlock5') as { default: Make }
const Redlock4 = require('redlock4') as new (
  clients: Redis[],
  settings?: object,
) => {
  lock(resource: string, duration: number): Promise<{ unlock(): Promise<unknown> }>
}

function clients(): [Redis] {
  const client = new Redis(server.port)
  onTestFinished(() => client.disconnect())
  return [client]
}

describe.each<[string, Make]>([
  ['redlock 5', Redlock5],
  ['redlock-compat', Redlock],
])('%s', (_, Kind) => {
  const make = (settings?: object): Client => new Kind(clients(), settings)

  test('one holds, another one that does not retry is refused, and the next one comes in after the release', async () => {
    const lock = await make().acquire(['a', 'b'], 60_000)
    expect(lock.expiration).toBeGreaterThan(Date.now())
    await expect(make({ retryCount: 0 }).acquire(['b'], 10_000)).rejects.toMatchObject({
      name: 'ExecutionError',
    })
    const next = make({ retryCount: -1 }).acquire(['b'], 10_000)
    await lock.release()
    await (await next).release()
  })

  test('a lock ends after its duration, and cannot be released then; an extended one lasts', async () => {
    const lock = await make().acquire(['short'], 1000)
    const long = await (await make().acquire(['long'], 60_000)).extend(120_000)
    await sleep(1500)
    await (await make({ retryCount: 0 }).acquire(['short'], 60_000)).release()
    await expect(lock.release()).rejects.toMatchObject({ name: 'ExecutionError' })
    await expect(make({ retryCount: 0 }).acquire(['long'], 1000)).rejects.toMatchObject({
      name: 'ExecutionError',
    })
    await long.release()
  })

  // redlock extends only half a second before the end, so this would fail on a busy machine.
  test.skipIf(Kind === Redlock5)(
    'using holds for longer than the duration, and returns what the routine returns',
    async () => {
      const held = make().using(['using'], 10_000, async (signal) => {
        await sleep(14_000)
        return [signal.aborted, signal.error]
      })
      await sleep(11_000)
      await expect(make({ retryCount: 0 }).acquire(['using'], 1000)).rejects.toMatchObject({
        name: 'ExecutionError',
      })
      expect(await held).toEqual([false, undefined])
    },
  )
})

describe.each<[string, typeof Redlock4]>([
  ['redlock 4', Redlock4],
  ['redlock-compat', Redlock],
])('the methods of version 4: %s', (_, Kind) => {
  test('lock and unlock', async () => {
    const lock = await new Kind(clients()).lock('four', 10_000)
    await expect(
      new Kind(clients(), { retryCount: 0 }).lock('four', 10_000),
    ).rejects.toBeInstanceOf(Error)
    await lock.unlock()
    await (await new Kind(clients()).lock('four', 10_000)).unlock()
  })
})

test('the signal of using aborts when the lock is lost, and says why', async () => {
  const redlock = new Redlock(clients())
  const lost = redlock.using(['a'], 10_000, async (signal) => {
    await redlock.locks.forceRelease(
      'a',
      (await redlock.locks.inspect('a'))!.holders[0]!.fencingToken,
    )
    await expect.poll(() => signal.aborted).toBe(true)
    throw signal.error!
  })
  await expect(lost).rejects.toBeInstanceOf(ExecutionError)
  await expect(lost).rejects.toMatchObject({ code: 'LEASE_LOST' })
})

test('what the routine throws stays as it is, and quit ends the client', async () => {
  const redlock = new Redlock(clients())
  await expect(
    redlock.using(['a'], 10_000, () => Promise.reject(new TypeError('mine'))),
  ).rejects.toThrow(TypeError)
  await redlock.quit()
  await expect(redlock.acquire(['a'], 1000)).rejects.toMatchObject({ code: 'CLOSED' })
})

test('who does not wait is told that it is locked', async () => {
  const lock = await new Redlock(clients()).acquire(['busy'], 10_000)
  const refused = new Redlock(clients(), { retryCount: 0 }).acquire(['busy'], 10_000)
  await expect(refused).rejects.toBeInstanceOf(ResourceLockedError)
  await expect(refused).rejects.toThrow('busy is locked; to wait longer, set a larger retryCount')
  await lock.release()
})

test('no client, and clients of several servers, are an error at once', () => {
  expect(() => new Redlock([])).toThrow('Redlock got no clients')
  const several = [...clients(), ...clients()]
  expect(() => new Redlock(several)).toThrow(/2 clients.* etcd.* PostgreSQL.* replicas/)
})
