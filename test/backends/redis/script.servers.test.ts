/** Compares the script on a real server with the reference. */

import assert from 'node:assert/strict'
import * as fc from 'fast-check'
import { Redis } from 'ioredis'
import { expect, onTestFinished, test } from 'vitest'
import { RedisBackend } from '../../../src/backends/redis/backend.ts'
import { adaptClient } from '../../../src/backends/redis/drivers/index.ts'
import { createScriptVariants } from '../../../src/backends/redis/queue/script.ts'
import {
  type AcquireResult,
  type HeldResult,
  type LockRequest,
  MAX_CAPACITY,
} from '../../../src/contract.ts'
import { LockTable, type QueueCommand } from '../../../src/queue/lock-table.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { bindCommands } from '../../harness/helpers/commands.ts'
import {
  expectMatchesReference,
  START_MS,
  type Step,
  type SystemUnderTest,
  testClockSkew,
  type Wakeup,
} from '../../harness/helpers/differential.ts'
import { startOrSkipFile } from '../../harness/helpers/installed-server.ts'
import { IS_QUICK } from '../../harness/helpers/settings.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { setClock, INSTRUMENTED_SCRIPTS, INSTRUMENTED_SOURCE } from './instrumented-script.ts'

const server = await startOrSkipFile('Redis', () => RedisServer.start())
let admin: Redis
if (server) admin = closeAfterFile(new Redis(server.url))

async function openSubject(
  scripts = INSTRUMENTED_SCRIPTS,
): Promise<SystemUnderTest & { readonly backends: readonly [RedisBackend] }> {
  // A failed run leaves keys behind.
  await admin.flushall()
  return {
    backends: [new RedisBackend(adaptClient(admin), {}, { scripts })],
    setClock: (serverMs, processMs) => setClock(admin, serverMs, processMs),
    compareWakeups,
    omitsEventBeforeClaim: true,
    async end() {
      for (const key of await admin.keys('holdfast:*'))
        assert.ok((await admin.pttl(key)) > 0, `${key} expires`)
      await admin.flushall()
    },
  }
}

async function compareWakeups(wakeups: readonly Wakeup[]): Promise<void> {
  const events = await admin.lrange('test:hints', 0, -1)
  await admin.del('test:hints')
  // A later command of the same batch may remove a request whose owner was notified.
  const missing = wakeups
    .map(({ name, fencingToken }) => `${fencingToken} holdfast:{${name}}`)
    .filter((event) => !events.includes(event))
  assert.deepEqual(missing, [])
}

/** Returns a digest of all queues, without the random name of the backend's inbox. */
const DUMP_LUA = `
  local parts = {}
  for _, key in ipairs(redis.call('KEYS', 'holdfast:*')) do
    local kind = redis.call('TYPE', key).ok
    local values = kind == 'string' and { redis.call('GET', key) }
      or kind == 'hash' and redis.call('HVALS', key)
      or redis.call('ZRANGE', key, 0, -1, 'WITHSCORES')
    for _, value in ipairs(values) do
      parts[#parts + 1] = redis.sha1hex(key .. string.gsub(value, '"inbox":".-"', ''))
    end
  end
  table.sort(parts)
  return table.concat(parts, ' ')`

const EXCLUSIVE = {
  weight: MAX_CAPACITY,
  capacity: MAX_CAPACITY,
  ttlMs: 1000,
  waiterTtlMs: 1000,
  blocking: true,
}
const acquireCommand = (name: number, n: number, terms: Omit<LockRequest, 'name' | 'ownerToken'>) =>
  ({ op: 'acquire', name, requestIndex: n, options: terms }) as const

/** Rare cases that random tests found. */
const examples: readonly Step[][] = [
  // In one batch, a request is promoted, retained and force-released. It must get no event.
  [
    { process: 0, request: [acquireCommand(0, 0, EXCLUSIVE), acquireCommand(0, 1, EXCLUSIVE)] },
    {
      process: 0,
      request: [
        { op: 'forceRelease', name: 0, requestIndex: 0 },
        { op: 'release', name: 0, requestIndex: 1, retainMs: 80 },
        { op: 'forceRelease', name: 0, requestIndex: 1 },
      ],
    },
    'inspect',
  ],
  // A request that can never hold is not sent to the script, so the script does not yet see that
  // the previous request has expired.
  [
    {
      process: 0,
      request: [0, 1].map((n) =>
        acquireCommand(1, n, { ...EXCLUSIVE, weight: 1, capacity: 1, ttlMs: 50 }),
      ),
    },
    { advanceMs: 50 },
    {
      process: 0,
      request: [0, 1].map((name) => acquireCommand(name, 2, { ...EXCLUSIVE, capacity: 1 })),
    },
    'inspect',
  ],
]

test('a batch has the same results, events and queues as on the reference', () =>
  expectMatchesReference(openSubject, { runs: IS_QUICK ? 250 : 600, examples }))

test('the fast path, and the expansion of its head, match the reference for every pair of steps', () => {
  const [stranger, holder, next] = [0, 1, 2]
  const alone = (command: Extract<Step, { process: number }>['request'][number]): Step => ({
    process: 0,
    request: [command],
  })
  const terms = { ...EXCLUSIVE, weight: 2, capacity: 3, metadata: 'two\nlines, ü' }
  const steps: readonly Step[] = [
    ...[holder, next].map((owner) => alone(acquireCommand(0, owner, terms))),
    ...[50, 1000, 5000].map((ttlMs) =>
      alone({ op: 'renew', name: 0, requestIndex: holder, ttlMs }),
    ),
    alone({ op: 'renew', name: 0, requestIndex: stranger, ttlMs: 1000 }),
    alone({ op: 'release', name: 0, requestIndex: stranger, retainMs: 0 }),
    alone({ op: 'release', name: 0, requestIndex: holder, retainMs: 0 }),
    alone({ op: 'release', name: 0, requestIndex: holder, retainMs: 400 }),
    alone({ op: 'release', name: 0, requestIndex: holder, retainMs: 0, tombstone: true }),
    // With the steps of a millisecond around it, the lease ends exactly.
    { advanceMs: 998 },
    { clock: 'server', skewMs: -600 },
    { clock: 'process', skewMs: -600 },
  ]
  // Time passes between the steps, because the fast path needs a time after the last fencing token.
  const tick = { advanceMs: 1 }
  // Once the lease has expired on the server, `inspect` shows what is left by the clients' clocks.
  const checks: readonly Step[] = [
    'inspect',
    { clock: 'process', skewMs: 0 },
    { clock: 'server', skewMs: 10_000 },
  ]
  const start = alone(acquireCommand(0, holder, terms))
  return expectMatchesReference(openSubject, {
    runs: steps.length ** 2 + 1,
    examples: steps.flatMap((first) =>
      steps.map((second) => [start, tick, first, tick, second, ...checks]),
    ),
  })
})

test('a lock uses a fast path unless it is about to get, or lose, its queue of waiters', async () => {
  const client = adaptClient(admin)
  let lastReply: unknown
  const backend = closeAfterTest(
    new RedisBackend({
      ...client,
      async open(...args) {
        const connection = await client.open(...args)
        return {
          ...connection,
          run: async (...call) => (lastReply = await connection.run(...call)),
        }
      },
    }),
  )
  const { acquire, renew, release } = bindCommands(backend)
  const first = { ...EXCLUSIVE, name: 'paths', ownerToken: 'first', ttlMs: 60_000 }
  const second = { ...first, ownerToken: 'second' }
  const getPath = async (result: Promise<unknown>): Promise<string> => {
    await result
    return typeof lastReply === 'number' ? 'fast' : 'general'
  }
  expect(await getPath(acquire(first))).toBe('fast')
  expect(await getPath(renew(first, 60_000))).toBe('fast')
  expect(await getPath(acquire(second))).toBe('general')
  expect(await getPath(release(first))).toBe('fast')
  expect(await getPath(renew(second, 60_000))).toBe('fast')
  expect(await getPath(release(second))).toBe('general')
  expect(await getPath(acquire(first))).toBe('fast')
  expect(await getPath(release(first))).toBe('fast')
})

/** Calls on one contended lock, of which most can take the fast path of a handover. */
const handoverStep: fc.Arbitrary<Step> = (() => {
  const selector = { name: fc.constant(0), requestIndex: fc.nat(7) }
  const durationMs = fc.constantFrom(250, 1000, 5000, 5000)
  const options = fc.record({
    weight: fc.constantFrom(3, 3, 3, 3, 3, 1),
    capacity: fc.constantFrom(3, 3, 3, 3, 3, 3, 3, 4),
    ttlMs: durationMs,
    waiterTtlMs: durationMs,
    claimTimeoutMs: fc.constantFrom(8, 100, 1000, 1000),
    blocking: fc.constantFrom(true, true, true, true, false),
    metadata: fc.constantFrom('a', 'two\n1\n2'),
  })
  const rarely = fc.constantFrom(false, false, false, false, false, false, true)
  const acquire = fc.record({ op: fc.constant('acquire' as const), ...selector, options })
  const command = fc.oneof(
    acquire,
    acquire,
    fc.record({ op: fc.constant('renew' as const), ...selector, ttlMs: durationMs }),
    fc.record({
      op: fc.constant('release' as const),
      ...selector,
      retainMs: rarely.map((isRetained) => (isRetained ? 80 : 0)),
      tombstone: rarely,
    }),
  )
  const firstOwners = { name: fc.constant(0), requestIndex: fc.nat(2) }
  const earlyClaim = fc.tuple(
    fc.record({ op: fc.constant('release' as const), ...firstOwners, retainMs: fc.constant(0) }),
    fc.record({ op: fc.constant('renew' as const), ...firstOwners, ttlMs: durationMs }),
  )
  const clock = fc.constantFrom('server' as const, 'process' as const)
  return fc.oneof(
    { weight: 3, arbitrary: earlyClaim.map((request) => ({ process: 0, request })) },
    { weight: 16, arbitrary: command.map((each) => ({ process: 0, request: [each] })) },
    { weight: 4, arbitrary: fc.record({ advanceMs: fc.constantFrom(1, 1, 50, 249, 900) }) },
    { weight: 1, arbitrary: fc.record({ clock, skewMs: fc.constantFrom(0, 600, -600) }) },
  )
})()

/** Compares the script with the reference, and what it stores with its general path alone. */
async function expectMatchesGeneralPath(examples: readonly Step[][]): Promise<void> {
  const generalPathOnly = createScriptVariants(
    INSTRUMENTED_SOURCE.replace('if head and not lastToken and', 'if false and'),
  )
  expect(generalPathOnly).not.toEqual(INSTRUMENTED_SCRIPTS)
  const states: string[][] = []
  for (const scripts of [INSTRUMENTED_SCRIPTS, generalPathOnly]) {
    const dumps: string[] = []
    states.push(dumps)
    const open = async (): Promise<SystemUnderTest> => ({
      ...(await openSubject(scripts)),
      async compareWakeups(wakeups) {
        dumps.push(String(await admin.eval(DUMP_LUA, 0)))
        await compareWakeups(wakeups)
      },
    })
    await expectMatchesReference(open, { runs: examples.length + 1, examples })
  }
  expect(states[0]).toEqual(states[1])
}

test('the fast path of a handover matches the reference, and stores what the general path would', async () => {
  const sequences = fc.array(handoverStep, { minLength: 40, maxLength: 40 })
  await expectMatchesGeneralPath(await fc.sample(sequences, { numRuns: IS_QUICK ? 15 : 100 }))
})

test('so does a release with an early claim, and each call that resembles one', () => {
  const [holder, next, last, stranger] = [0, 1, 2, 3]
  const terms = { ...EXCLUSIVE, weight: 3, capacity: 3, claimTimeoutMs: 400 }
  const release = (requestIndex: number, retainMs = 0) =>
    ({ op: 'release', name: 0, requestIndex, retainMs }) as const
  const claim = (requestIndex: number, ttlMs = 5000) =>
    ({ op: 'renew', name: 0, requestIndex, ttlMs }) as const
  const calls = [
    ...[holder, next, last, stranger].flatMap((claimer) => [
      [release(holder), claim(claimer)],
      [release(claimer), claim(last)],
    ]),
    // Shorter than the lease of the promotion.
    [release(holder), claim(next, 50)],
    [release(holder, 80), claim(next)],
    [{ ...release(holder), tombstone: true }, claim(next)],
    [release(holder), release(next)],
    [release(holder), acquireCommand(0, next, terms)],
    [release(holder), claim(next), claim(last)],
    [claim(holder), claim(next)],
  ]
  const queues = [[3], [3, 3], [3, 3, 3], [3, 1, 1], [1, 1, 3]].map((weights) =>
    weights.map((weight, owner): Step => ({
      process: 0,
      request: [acquireCommand(0, owner, { ...terms, weight })],
    })),
  )
  // The fast paths need a time after the last fencing token.
  const tick = { advanceMs: 1 }
  const delays: readonly Step[] = IS_QUICK
    ? [tick]
    : [tick, { advanceMs: 999 }, { clock: 'process', skewMs: -600 }]
  return expectMatchesGeneralPath(
    queues.flatMap((queue) =>
      delays.flatMap((delay) =>
        calls.map((request): Step[] => [...queue, tick, delay, { process: 0, request }, 'inspect']),
      ),
    ),
  )
})

// The script samples 10 holders, and scans up to 100. many-holders.proc.test.ts has more holders.
test.each([9, 10, 11, 37, 99, 100])(
  '%i holders with different leases match the reference',
  async (capacity) => {
    const backend = closeAfterTest((await openSubject()).backends[0])
    const name = 'holders'
    const claimTimeoutMs = 1000
    const terms = { name, capacity, weight: 1, waiterTtlMs: 60_000, claimTimeoutMs, blocking: true }
    const requestCount = capacity + 8
    // On average, a holder expires every two claim timeouts, so roll calls begin and end.
    const ttlMs = fc.integer({ min: 1, max: 2 * claimTimeoutMs * capacity })
    const owner = fc.oneof(
      fc.nat(capacity - 1),
      fc.integer({ min: capacity, max: requestCount - 1 }),
    )
    const ref = owner.map((index) => ({ name, ownerToken: `owner ${index}` }))
    const renew = fc.record({ op: fc.constant('renew'), ref, ttlMs })
    const release = fc.record({
      op: fc.constant('release'),
      ref,
      retainMs: fc.constantFrom(0, 700),
    })
    const commands = fc.array<QueueCommand>(fc.oneof({ weight: 9, arbitrary: renew }, release), {
      minLength: 4,
    })
    const property = fc.property(
      fc.array(ttlMs, { minLength: requestCount, maxLength: requestCount }),
      fc.array(fc.record({ advanceMs: fc.nat(900), commands }), { minLength: 8, maxLength: 8 }),
      async (ttlsMs, steps) => {
        await admin.flushall()
        const reference = new LockTable()
        const acquires = ttlsMs.map((ttlMs, index): QueueCommand => ({
          op: 'acquire',
          request: { ...terms, ownerToken: `owner ${index}`, ttlMs },
        }))
        let nowMs = START_MS
        for (const step of [{ advanceMs: 0, commands: acquires }, ...steps]) {
          await setClock(admin, (nowMs += step.advanceMs))
          const now = { monotonicMs: nowMs, wallMs: nowMs, clientWallMs: nowMs }
          const results = await Promise.all(backend.execute(step.commands))
          reference.pruneAll(now)
          const expected = step.commands.map((command) => reference.apply(command, now, 'client'))
          assert.deepEqual(results.map(toComparable), expected.map(toComparable))
          assert.deepEqual(await bindCommands(backend).inspect(name), reference.inspect(name, now))
        }
      },
    )
    /** A waiter polls within its claim timeout anyway, so all longer delays mean the same. */
    function toComparable(value: unknown): unknown {
      const result = value as AcquireResult
      if (result.status === 'not-found') return result.status
      if (result.status !== 'waiting') return result
      const retryAfterMs = Math.min(result.retryAfterMs, claimTimeoutMs + 1)
      return { ...result, retryAfterMs, predecessor: undefined }
    }
    await fc.assert(property, { numRuns: 6, plugins: [fc.unbiased()] })
  },
)

test('with TTLs of hours to days, the keys outlive each request by its retention', async () => {
  const { acquire, renew } = bindCommands(closeAfterTest((await openSubject()).backends[0]))
  const hourMs = 3_600_000
  const step = fc.record({
    ownerToken: fc.constantFrom('day', 'day', 'hour', 'another day'),
    ttlMs: fc.integer({ min: 1, max: 72 }).map((hours) => hours * hourMs),
  })
  const steps = fc.array(step, { minLength: 2, maxLength: 6 })
  const property = fc.property(fc.constantFrom(1, 2), steps, async (capacity, drawn) => {
    await admin.flushall()
    const startedAt = Date.now()
    const neededMsByOwner = new Map<string, number>()
    for (const [index, { ownerToken, ttlMs }] of drawn.entries()) {
      await setClock(admin, START_MS + index)
      const isShort = ownerToken === 'hour'
      const request: LockRequest = {
        name: 'kept',
        ownerToken,
        weight: 1,
        capacity,
        ttlMs,
        waiterTtlMs: ttlMs,
        claimTimeoutMs: 1000,
        blocking: true,
        ...(isShort && { shortRetention: true }),
      }
      const result = await (neededMsByOwner.has(ownerToken)
        ? renew(request, ttlMs)
        : acquire(request))
      neededMsByOwner.set(ownerToken, (result as HeldResult).ttlMs + (isShort ? 1 : 24) * hourMs)
      // Redis expires a key by its own clock.
      for (const key of await admin.keys('holdfast:*'))
        expect((await admin.pttl(key)) + Date.now() - startedAt, key).toBeGreaterThan(
          Math.max(...neededMsByOwner.values()),
        )
    }
  })
  await fc.assert(property, { numRuns: 60, plugins: [fc.unbiased()] })
})

testClockSkew(openSubject)

test('after the clock is set back, the keys of a name outlive its last fencing token and its lease', async () => {
  const { backends, setClock, end } = await openSubject()
  onTestFinished(async () => {
    await backends[0].close()
    await end()
  })
  const request = { ...EXCLUSIVE, name: 'back', ownerToken: 'first' }
  const { acquire, release, renew } = bindCommands(backends[0])
  await setClock(START_MS, START_MS)
  await acquire(request)
  await setClock(START_MS - 600_000, START_MS)
  await renew(request, 200_000)
  expect(await admin.pttl('holdfast:{back}')).toBeGreaterThan(600_000 + 200_000)
  await release(request)
  expect(await acquire({ ...request, ownerToken: 'second' })).toMatchObject({
    status: 'held',
    fencingToken: START_MS * 1000 + 1,
  })
  await release({ ...request, ownerToken: 'second' })
  expect(await admin.pttl('holdfast:{back}')).toBeGreaterThan(600_000)
})

test.each(['has expired', 'was force-released'])(
  'after a lease %s, the last fencing token is kept for a day, in case the clock is set back',
  async (cause) => {
    const { backends, setClock, end } = await openSubject()
    onTestFinished(async () => {
      await backends[0].close()
      await end()
    })
    const paused = { ...EXCLUSIVE, name: 'paused', ownerToken: 'first' }
    const next = { ...paused, ownerToken: 'second' }
    const { forceRelease, acquire, release } = bindCommands(backends[0])
    await setClock(START_MS, START_MS)
    const { fencingToken } = (await acquire(paused)) as HeldResult
    if (cause === 'was force-released') await forceRelease('paused', fencingToken)
    else await setClock(START_MS + 10_000, START_MS + 10_000)
    expect(await acquire(next)).toMatchObject({ status: 'held' })
    await release(next)
    // An uncontended lock must not shorten that time.
    await setClock(START_MS + 20_000, START_MS + 20_000)
    await acquire(next)
    await release(next)
    // Redis expires a key by its own clock.
    expect(await admin.pttl('holdfast:{paused}')).toBeGreaterThan(23 * 3_600_000)
    await setClock(START_MS - 3_600_000, START_MS)
    expect(
      ((await acquire({ ...paused, ownerToken: 'third' })) as HeldResult).fencingToken,
    ).toBeGreaterThan(fencingToken)
  },
)

test.each([1, 2])(
  'the keys of a queue with %i holder(s) live as long as its leases',
  async (count) => {
    const { backends, setClock, end } = await openSubject()
    onTestFinished(async () => {
      await backends[0].close()
      await end()
    })
    const { acquire, renew } = bindCommands(backends[0])
    const permits = ['first', 'second'].slice(0, count).map((id) => ({
      ...EXCLUSIVE,
      name: 'long',
      ownerToken: id,
      weight: 1,
      capacity: 2,
    }))
    await setClock(START_MS, START_MS)
    for (const permit of permits) await acquire({ ...permit, ttlMs: 10_000 })
    await setClock(START_MS + 1, START_MS + 1)
    const ttlMs = 100 * 3_600_000
    await renew(permits[0]!, ttlMs)
    for (const key of await admin.keys('holdfast:*'))
      expect(await admin.pttl(key), key).toBeGreaterThan(ttlMs)
  },
)
