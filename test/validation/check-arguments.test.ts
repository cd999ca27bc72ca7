/** Calls the public methods as JavaScript can, with swapped and surplus arguments. */

import { expect, test } from 'vitest'
import { connect, type Locks } from '../../src/index.ts'
import { createWorld } from '../harness/helpers/world.ts'

const fn = (): void => {}
const options = { ttl: '10s' }
const daily = { cron: '@daily' }

const RECEIVERS = {
  locks: (locks: Locks) => locks,
  admin: (locks: Locks) => locks.admin,
  mutex: (locks: Locks) => locks.mutex('a'),
  readWriteLock: (locks: Locks) => locks.readWriteLock('a'),
  election: (locks: Locks) => locks.election('a'),
  job: (locks: Locks) => locks.job('a', daily, fn),
  lease: (locks: Locks) => locks.acquire('a'),
  multiLease: (locks: Locks) => locks.acquire(['a', 'b']),
}

type Mistake = [receiver: keyof typeof RECEIVERS, method: string, args: unknown[], usage: string]

function call(receiver: object, method: string, args: readonly unknown[]): unknown {
  return Reflect.apply(Reflect.get(receiver, method) as () => unknown, receiver, args)
}

const REJECTING: Mistake[] = [
  ['locks', 'run', ['a', fn, options], "run(name, { wait: '10s' }, fn)"],
  ['locks', 'run', [fn, 'a'], 'run(name, fn)'],
  ['locks', 'run', [fn], 'run(name, fn)'],
  ['locks', 'run', ['a', 5000, fn], "run(name, { wait: '10s' }, fn)"],
  ['locks', 'run', ['a', 'b', fn], 'run(name, fn)'],
  ['locks', 'run', ['a', options, fn, options], 'run(name, fn)'],
  ['locks', 'tryRun', ['a', fn, options], "tryRun(name, { ttl: '10s' }, fn)"],
  ['locks', 'acquire', ['a', 5000], "acquire(name, { wait: '10s' })"],
  ['locks', 'acquire', ['a', fn], 'run(name, fn)'],
  ['locks', 'acquire', ['a', options, fn], 'run(name, fn)'],
  ['locks', 'tryAcquire', ['a', options, fn], 'tryRun(name, fn)'],
  ['locks', 'renew', [{}, '5m'], "renew(name, token, '5m')"],
  ['locks', 'release', [{}], 'lease.release()'],
  ['locks', 'ping', [500], "ping({ timeout: '1s' })"],
  ['admin', 'inspect', ['a', 'semaphore'], "inspect(name, { kind: 'semaphore' })"],
  ['admin', 'requestRelease', ['a', 1n], 'requestRelease(name, { fencingToken })'],
  ['admin', 'forceRelease', ['a', 1n, 'semaphore'], 'forceRelease(name, fencingToken, {'],
  ['admin', 'inspectJob', ['a', {}], 'inspectJob(name)'],
  ['admin', 'removeJob', ['a', { dryRun: true }], 'removeJob(name)'],
  ['admin', 'pauseJob', ['a', 'provider outage'], 'pauseJob(name, { reason })'],
  ['admin', 'resumeJob', ['a', { reason: 'fixed' }], 'resumeJob(name)'],
  ['admin', 'triggerJob', ['a', 'again'], 'triggerJob(name, { reason })'],
  ['mutex', 'run', [fn, options], "run({ wait: '10s' }, fn)"],
  ['mutex', 'run', ['a', fn], 'run(fn)'],
  ['mutex', 'tryRun', [fn, options], "tryRun({ ttl: '10s' }, fn)"],
  ['mutex', 'acquire', [options, fn], 'run(fn)'],
  ['mutex', 'tryAcquire', [fn], 'tryRun(fn)'],
  ['election', 'run', [fn, options], "run({ wait: '10s' }, fn)"],
  ['election', 'leader', [fn], 'await leader()'],
  ['job', 'run', [{}, fn], "run({ wait: '10s' })"],
  ['lease', 'renew', ['5s', options], "lease.renew('30s')"],
  ['multiLease', 'renew', ['5s', options], "lease.renew('30s')"],
]

const THROWING: Mistake[] = [
  ['locks', 'mutex', ['a', fn], "mutex(name, { wait: '10s' }).run(fn)"],
  ['locks', 'readWriteLock', ['a', options, fn], '.readLock().run(fn)'],
  ['locks', 'semaphore', ['a', { permits: 4 }], "semaphore(name, 4, { wait: '10s' })"],
  ['locks', 'semaphore', [4, 'a'], 'semaphore(name, 4'],
  ['locks', 'election', ['a', options], "election(name).campaign({ ttl: '10s'"],
  ['locks', 'job', ['a', fn, daily], "job(name, { cron: '@daily' }, fn)"],
  ['locks', 'job', ['a', '@daily', fn], "job(name, { cron: '@daily' }, fn)"],
  ['locks', 'current', ['a'], 'current()'],
  ['admin', 'list', ['a', { kind: 'semaphore' }], 'list(prefix)'],
  ['admin', 'listJobs', ['a', {}], 'listJobs(prefix)'],
  ['readWriteLock', 'readLock', [fn], 'readLock().run('],
  ['readWriteLock', 'writeLock', [options], 'writeLock().run('],
  ['election', 'campaign', [{}, fn], 'campaign({ onStartedLeading })'],
  ['election', 'observe', [fn], 'for await (const leader of observe('],
  ['job', 'start', [{}, fn], 'start({ attempts: 3, onError })'],
  ['lease', 'on', ['lost', fn, { once: true }], "lease.on('lost', fn)"],
]

const usageError = (usage: string): unknown =>
  expect.objectContaining({ code: 'INVALID_ARGUMENT', message: expect.stringContaining(usage) })

test.each(REJECTING)('%s.%s with %o rejects, and shows %s', async (kind, method, args, usage) => {
  const { locks, calls } = createWorld()
  const receiver = await RECEIVERS[kind](locks)
  const callsBefore = [...calls]
  await expect(call(receiver, method, args)).rejects.toEqual(usageError(usage))
  expect(calls).toEqual(callsBefore)
})

test.each(THROWING)('%s.%s with %o throws, and shows %s', async (kind, method, args, usage) => {
  const receiver = await RECEIVERS[kind](createWorld().locks)
  expect(() => call(receiver, method, args)).toThrow(usageError(usage))
})

test('one wrong argument is named, and swapped arguments are listed by type', async () => {
  const { locks } = createWorld()
  await expect(call(locks, 'acquire', ['a', 5000])).rejects.toThrow(
    "options are 5000; pass an object, as in acquire(name, { wait: '10s' }) or run(name, fn)",
  )
  await expect(call(locks, 'run', [['a'], fn, options])).rejects.toThrow(
    "unexpected arguments (array, function, object); write run(name, fn) or run(name, { wait: '10s' }, fn)",
  )
})

test('connect shows the right call, and does not quote the URL', () => {
  const url = 'redis://me:SECRET@host'
  expect(() => call({ connect }, 'connect', [options, url])).toThrow(
    "options are a URL; pass an object, as in connect(url, { prefix: 'shop:' })",
  )
  expect(() => call({ connect }, 'connect', [url, options, options])).toThrow(
    "unexpected arguments (string, object, object); write connect(url, { prefix: 'shop:' })",
  )
})

test('a wrapper may forward arguments that are undefined', async () => {
  const { locks } = createWorld()
  expect(await call(locks, 'run', ['a', undefined, () => 'ran', undefined])).toBe('ran')
})

test('release, stop and close can be listeners, which receive arguments', async () => {
  const { locks, isFree } = createWorld()
  const lease = await locks.acquire('a')
  const job = locks.job('b', daily, fn).start()
  const candidate = locks.election('c').campaign({ onStartedLeading() {} })
  const event = ['SIGTERM', 15]
  const results = [
    call(lease, 'release', event),
    call(job, 'stop', event),
    call(candidate, 'stop', event),
    call(locks, 'close', event),
  ]
  expect(await Promise.all(results)).toEqual(['released', undefined, undefined, undefined])
  expect(await isFree('a')).toBe(true)
})
