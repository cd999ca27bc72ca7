import { expect, test } from 'vitest'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import type { Backend } from '../../src/contract.ts'
import { BackendError } from '../../src/errors/errors.ts'
import { sleepFor } from '../../src/runtime/runtime.ts'
import { simulatedTime } from '../../src/testing/simulated.ts'
import type { DashboardSnapshot, PageQuery, Row, TableData } from '../../src/ui/api-types.ts'
import { ui } from '../../src/ui/index.ts'
import { SnapshotSource } from '../../src/ui/snapshot-source.ts'
import { DAY_MS } from '../../src/util/time-units.ts'
import { connect } from '../harness/connect.ts'

/** The dashboard's listings arrive `listMs` after the server has made them. */
function setUp({ listMs = 0, prefix = '', kind = 'observed' } = {}) {
  const time = simulatedTime()
  const runtime = time.runtime()
  const backend = memoryBackend({ clocks: time.runtime() })
  const network = { listMs, inspectMs: 0, isDown: false, failsLate: false, inFlight: 0 }
  const delay = async (ms: number): Promise<void> => {
    network.inFlight += 1
    await sleepFor(runtime, ms)
    network.inFlight -= 1
  }
  const counts = { lists: 0, jobLists: 0, inspects: 0 }
  const observed: Backend = {
    kind,
    execute(commands) {
      counts.inspects += commands.filter(({ op }) => op === 'inspect').length
      const results = backend.execute(commands)
      if (network.inspectMs === 0) return results
      return results.map((result) => delay(network.inspectMs).then(() => result))
    },
    async *list(prefixes, waiters) {
      counts[prefixes[0]?.startsWith('job:') ? 'jobLists' : 'lists'] += 1
      if (network.isDown) throw new BackendError('UNAVAILABLE', 'connection refused')
      const pages = []
      for await (const page of backend.list(prefixes, waiters)) pages.push(page)
      await delay(network.listMs)
      if (network.failsLate) throw new BackendError('UNKNOWN', 'the query was canceled')
      yield* pages
    },
    subscribe: () => () => {},
    diagnose: async () => [],
    close: async () => {},
  }
  const { admin } = connect(observed, { runtime, prefix, requestTimeoutMs: 60_000 })
  const source = new SnapshotSource(admin, { url: 'redis://a b', allowsRelease: false, runtime })
  const createProcess = (host: string) => {
    const own = time.runtime({ host })
    return { locks: connect(backend, { runtime: own, ttl: '30s' }), kill: () => own.kill() }
  }
  const read = (query: PageQuery = {}): Promise<DashboardSnapshot> =>
    time.runUntilSettled(source.read(query))
  const readAfter = async (ms: number, query?: PageQuery): Promise<DashboardSnapshot> => {
    await time.advance(ms)
    return read(query)
  }
  /** Uses up the credit of a new dashboard with one slow reading, and waits for the end of its pause. */
  const spendCredit = async (): Promise<void> => {
    const before = { ...network }
    Object.assign(network, { listMs: 7000, inspectMs: 0 })
    await read()
    await time.advance(60_000)
    Object.assign(network, before)
    Object.assign(counts, { lists: 0, jobLists: 0, inspects: 0 })
  }
  const peer = createProcess('web-1').locks
  return { spendCredit, time, network, counts, source, createProcess, peer, read, readAfter }
}

const hang = (): Promise<never> => new Promise(() => {})
const listRows = ({ rows }: TableData<Row>): string[] =>
  rows.map(({ name, status }) => `${name} ${status}`)

test('ten open pages cost as much as one, and a slow listing is requested rarely', async () => {
  const measure = async (pageCount: number) => {
    const { time, peer, counts, source, spendCredit } = setUp({ listMs: 1000 })
    await spendCredit()
    await peer.acquire('a')
    for (let second = 0; second < 100; second += 1) {
      for (let page = 0; page < pageCount; page += 1) void source.read({ open: `lock ${page}` })
      await time.advance(1000)
    }
    const before = { ...counts }
    await time.advance(600_000)
    expect(counts).toEqual(before)
    return counts
  }
  const counts = await measure(10)
  expect(counts).toEqual(await measure(1))
  // Each listing takes a second, and is followed by a pause of ten.
  expect(counts.lists).toBeLessThanOrEqual(10)
  expect(counts.jobLists).toBeLessThanOrEqual(6)
  expect(counts.inspects).toBeLessThanOrEqual(10)
})

test.each([
  { listMs: 300 },
  { listMs: 4000 },
  { listMs: 4000, failsLate: true },
  { listMs: 200, inspectMs: 500 },
])('pages with different views read for at most a tenth of the time: %o', async (conditions) => {
  const { time, peer, network, counts, source, spendCredit } = setUp()
  await spendCredit()
  void peer.job('sync', { cron: '@monthly' }, hang).run()
  Object.assign(network, conditions)
  const views: PageQuery[] = [{}, { only: 'problems' }, { open: 'lock sync' }]
  const samples: boolean[] = []
  while (counts.lists <= 10) {
    for (const view of views) void source.read(view)
    await time.advance(50)
    samples.push(network.inFlight > 0)
    await time.advance(50)
  }
  expect(samples.filter(Boolean).length / samples.length).toBeLessThanOrEqual(0.1)
})

test.each([
  ['redis', 'a database or server of their own'],
  ['postgres', 'a client with a prefix'],
])('a slow reading of %s is no error, and shows its age and the remedy', async (kind, remedy) => {
  const { network, read, readAfter, spendCredit } = setUp({ listMs: 4000, kind })
  await spendCredit()
  await read()
  expect(await readAfter(32_000)).toMatchObject({
    error: undefined,
    nextReadInMs: 10_000,
    notices: [expect.stringMatching(`^This reading is 30s old.* pauses for 40s .*${remedy}`)],
  })
  expect(await readAfter(10_000)).toMatchObject({ error: undefined, nextReadInMs: 0 })
  network.listMs = 0
  expect(await readAfter(42_000)).toMatchObject({ error: undefined, notices: [] })
})

test('a slow first connection is not taken for a slow reading', async () => {
  const { network, counts, read, readAfter } = setUp()
  network.inspectMs = 1500
  await read()
  network.inspectMs = 0
  expect(await readAfter(2000)).toMatchObject({ ageMs: 0, notices: [] })
  expect(counts.lists).toBe(2)
})

test.each([0, 1])(
  'the page recovers from an outage that began after %i readings',
  async (count) => {
    const { network, counts, read, readAfter } = setUp()
    if (count > 0) await read()
    Object.assign(network, { listMs: DAY_MS, inspectMs: DAY_MS })
    for (let poll = 0; poll < 30; poll += 1) await readAfter(10_000)
    expect((await read()).error).toContain('did not respond')
    expect(counts.lists).toBe(count)
    Object.assign(network, { listMs: 0, inspectMs: 0 })
    // The last ping has to time out first.
    expect(await readAfter(61_000)).toMatchObject({ error: undefined, notices: [] })
  },
)

test('after many fast readings, one slow reading causes no long pause, but the second does', async () => {
  const { network, readAfter } = setUp()
  for (let count = 0; count < 200; count += 1) await readAfter(1000)
  network.listMs = 5000
  await readAfter(1000)
  expect((await readAfter(3000)).nextReadInMs).toBeLessThan(1000)
  await readAfter(1000)
  expect((await readAfter(3000)).nextReadInMs).toBeGreaterThan(30_000)
})

test.each([
  ['before a reading', { inspectMs: 4000 }, 5],
  ['in the first reading', { listMs: 4000 }, 1],
])('a stall %s costs one reading, also on a new dashboard', async (_when, stall, stallCount) => {
  const { time, network, counts, readAfter } = setUp()
  for (let count = 0; count < stallCount; count += 1) {
    Object.assign(network, stall)
    await readAfter(1000)
    Object.assign(network, { inspectMs: 0, listMs: 0 })
    await time.advance(3000)
    const before = counts.lists
    expect(await readAfter(1000)).toMatchObject({ ageMs: 0, notices: [] })
    expect(counts.lists).toBeGreaterThan(before)
  }
})

test('after a stall, no reading precedes the renewals that it has delayed', async () => {
  const time = simulatedTime()
  const backend = memoryBackend({ clocks: time.runtime() })
  let stall: Promise<void> | undefined
  /** The server serves its clients one after the other, `lagMs` after the end of the stall. */
  const connectWithLag = (lagMs: number) => {
    const runtime = time.runtime()
    const waitForServer = async () => stall?.then(() => sleepFor(runtime, lagMs))
    const stalling: Backend = Object.assign(Object.create(null) as Backend, {
      kind: 'stalling',
      execute: (commands: Parameters<Backend['execute']>[0]) =>
        commands.map((command) => waitForServer().then(() => backend.execute([command])[0])),
      list: backend.list.bind(backend),
      subscribe: () => () => {},
      diagnose: async () => [],
      close: async () => {},
    })
    return connect(stalling, { runtime, ttl: '15s' })
  }
  await time.runUntilSettled(connectWithLag(300).acquire('a'))
  const options = { url: undefined, allowsRelease: false, runtime: time.runtime() }
  const source = new SnapshotSource(connectWithLag(0).admin, options)
  const seen = new Set<string>()
  for (let tick = 0; tick < 120; tick += 1) {
    // The holder's renewal is due at 5 s, and counts as missed at 7.5 s.
    if (tick === 45) stall = sleepFor(time.runtime(), 4000).then(() => (stall = undefined))
    void source.read({}).then(({ locks }) => seen.add(listRows(locks).join()))
    await time.advance(100)
  }
  expect([...seen]).toEqual(['a held'])
})

test('a lock that blocks a caller comes before mere warnings, and equal rows keep their order', async () => {
  const { time, peer, createProcess, readAfter } = setUp()
  const leases = await Promise.all(
    Array.from({ length: 300 }, (_, index) => peer.acquire(`tenant:${100 + index}`)),
  )
  await time.advance(70_000)
  const { locks, kill } = createProcess('db-1')
  await locks.acquire('unrenewed')
  kill()
  await peer.acquire('zone')
  void peer.acquire('zone')
  expect(listRows((await readAfter(20_000)).locks).slice(0, 3)).toEqual([
    'unrenewed not-renewing',
    'zone held',
    'tenant:100 long-hold',
  ])
  await Promise.all(leases.map((lease) => lease.release()))
  const [first] = await Promise.all(['x:1', 'x:2'].map((name) => peer.acquire(name)))
  const before = listRows((await readAfter(1000, { text: 'x:' })).locks)
  await first!.release()
  await peer.acquire('x:1')
  expect(listRows((await readAfter(1000, { text: 'x:' })).locks)).toEqual(before)
})

test('only a few running jobs are read between two listings', async () => {
  const { peer, counts, readAfter } = setUp()
  for (let index = 0; index < 100; index += 1)
    void peer.job(`sync:${index}`, { cron: '@monthly' }, hang).run()
  await readAfter(1000)
  counts.inspects = 0
  expect(await readAfter(1000)).toMatchObject({ jobs: { count: 100 }, locks: { count: 0 } })
  // Two for each of 20 jobs, and the ping.
  expect(counts).toMatchObject({ jobLists: 1, inspects: 41 })
})

test('the first load shows what needs attention, and the filter leaves nothing else', async () => {
  const { peer, read, readAfter } = setUp()
  void peer.run('hung', hang)
  void peer.run('declared', { maxHold: Infinity }, hang)
  await peer.acquire('seat', { detached: true, ttl: '10m' })
  await peer.acquire('wanted', { detached: true, ttl: '10m' })
  void peer.acquire('wanted')
  for (let count = 0; count < 2; count += 1) void peer.election('leader').acquire()
  const { locks, elections, totals } = await readAfter(70_000, { only: 'problems' })
  expect(listRows(locks)).toEqual(['wanted long-wait', 'hung long-hold'])
  expect(elections.count).toBe(0)
  expect(totals).toMatchObject({
    problemCount: 2,
    heldCount: 4,
    waiterCount: 1,
    oldestHoldMs: 70_000,
  })
  expect(listRows((await read()).elections)).toEqual(['leader leading'])
})

test('thousands of locks are searched and sorted before they are truncated', async () => {
  const { peer, createProcess, read, readAfter } = setUp()
  await Promise.all(Array.from({ length: 3000 }, (_, index) => peer.acquire(`a/${index}`)))
  const { locks, kill } = createProcess('db-1')
  await locks.acquire('ledger', { label: 'month end' })
  kill()
  void peer.acquire('a/777', { label: 'refund' })
  expect(listRows((await readAfter(20_000)).locks)[0]).toBe('ledger not-renewing')
  for (const [query, name] of [
    [{ locks: 'name' }, 'a/0'],
    [{ locks: '-waiters' }, 'a/777'],
    [{ locks: '-__proto__' }, 'ledger'],
    [{ text: 'REFUND' }, 'a/777'],
    [{ text: 'db-1', locks: 'name' }, 'ledger'],
    [{ text: 'not renewing', locks: 'name' }, 'ledger'],
  ] as const)
    expect((await read(query)).locks.rows[0]?.name).toBe(name)
  expect((await read()).locks.rows).toHaveLength(10)
  expect((await read({ expand: 'locks' })).locks.rows).toHaveLength(200)
})

test('the page says when the server has more locks or jobs than it reads', async () => {
  const { time, peer, read } = setUp()
  await Promise.all(Array.from({ length: 10_001 }, (_, index) => peer.acquire(`order/${index}`)))
  const runs = Array.from({ length: 1001 }, (_, tenant) =>
    peer.job(`sync:${tenant}`, { cron: '@monthly' }, () => {}).run(),
  )
  await time.runUntilSettled(Promise.all(runs))
  expect(await read()).toMatchObject({
    locks: { count: 10_000 },
    jobs: { count: 1000 },
    notices: [
      expect.stringContaining('only 10,000 locks'),
      expect.stringContaining('only 1,000 jobs'),
    ],
  })
})

test('a slow or failed listing leaves the previous rows unchanged, and says why', async () => {
  const { peer, network, read, readAfter } = setUp({ listMs: 30_000 })
  await peer.acquire('a')
  expect(await read()).toMatchObject({ readAt: undefined, error: undefined })
  const { locks, readAt } = await readAfter(29_000)
  expect(listRows(locks)).toEqual(['a held'])
  expect(await readAfter(700_000)).toMatchObject({
    locks,
    readAt,
    ageMs: expect.toSatisfy((ms: number) => ms > 700_000),
  })
  network.isDown = true
  expect(await readAfter(330_000)).toMatchObject({
    locks: { count: 1 },
    error: expect.stringContaining('connection refused'),
  })
  Object.assign(network, { isDown: false, listMs: 0 })
  expect(await readAfter(10_000)).toMatchObject({ error: undefined, notices: [] })
})

test('a release shows at once, and an older listing does not undo it', async () => {
  const { peer, network, source, read, readAfter } = setUp()
  const { fencingToken } = await peer.acquire('a')
  await read()
  network.listMs = 5000
  expect((await readAfter(1000)).locks.count).toBe(1)
  await peer.admin.forceRelease('a', fencingToken)
  await source.rereadLock('a', 'lock')
  expect((await read()).locks.count).toBe(0)
  expect((await readAfter(4000)).locks.count).toBe(0)
})

test('a row shows when more callers may be waiting locally', async () => {
  const { peer, readAfter } = setUp()
  for (let count = 0; count < 50; count += 1) void peer.acquire('hot')
  const waiting = { waiterCount: 32, mayHaveMoreWaiters: true }
  expect(await readAfter(100)).toMatchObject({ totals: waiting, locks: { rows: [waiting] } })
})

test("a semaphore's row names the holder that causes its status, and its panel all holders", async () => {
  const { peer, createProcess, readAfter } = setUp()
  const { locks, kill } = createProcess('gpu-2')
  await peer.semaphore('gpu', 8).acquire({ permits: 2 })
  await locks.semaphore('gpu', 5).acquire()
  expect(listRows((await readAfter(100)).locks)).toEqual(['gpu mixed-limits'])
  kill()
  expect(await readAfter(20_000, { open: 'semaphore gpu' })).toMatchObject({
    locks: { rows: [{ holderCount: 2, holders: [{ status: 'not-renewing' }] }] },
    detail: { lock: { holders: [{ permits: '1 of 5' }, { permits: '2 of 8' }] } },
  })
})

test('invisible letters of a name are shown, also where a deadlock names it', async () => {
  const { time, peer, readAfter } = setUp()
  const name = 'pay\u202Eroll'
  for (const [outer, inner] of [
    [name, 'x'],
    ['x', name],
  ] as const)
    void peer.run(outer, () => sleepFor(time.runtime(), 100).then(() => peer.run(inner, hang)))
  expect((await readAfter(1000)).locks.rows).toMatchObject([
    { name: 'pay⟨202e⟩roll', exactName: name, status: 'deadlock', waitsFor: [{ name: 'x' }] },
    { name: 'x', status: 'deadlock', waitsFor: [{ name: 'pay⟨202e⟩roll' }] },
  ])
})

test('the commands to copy name the whole lock, and no hostile host', async () => {
  const { time, peer, createProcess, readAfter } = setUp({ prefix: 'shop:' })
  await peer.acquire('shop:order:45')
  for (const [index, host] of ['db-1', '-oProxyCommand=evil', 'a;evil'].entries()) {
    const { locks, kill } = createProcess(host)
    await locks.acquire(`shop:${index}`)
    kill()
  }
  expect((await readAfter(20_000)).locks.rows.flatMap(({ holders }) => holders)).toMatchObject([
    { livenessCommand: { text: expect.stringMatching(/^ssh db-1 ps -fp \d+$/) } },
    { livenessCommand: undefined },
    { livenessCommand: undefined },
    { requestCommand: { text: 'holdfast release shop:order:45 --request --url "redis://a b"' } },
  ])
  // Without an address, the command would ask another server, and say that the lock is free.
  const unnamed = new SnapshotSource(peer.admin, {
    url: undefined,
    allowsRelease: false,
    runtime: time.runtime(),
  })
  expect(JSON.stringify(await unnamed.read({}))).not.toContain('holdfast ')
})

test('a job lists its stored attempts with their outcomes, and no error message', async () => {
  const { time, peer, read } = setUp()
  const error = Object.assign(new TypeError('a secret'), { code: 'ECONNREFUSED' })
  const job = peer.job('report', { cron: '@monthly' }, ({ attempt }) => {
    if (attempt < 3) throw error
  })
  for (let count = 0; count < 3; count += 1)
    await time.runUntilSettled(Promise.allSettled([job.run()]))
  expect((await read({ open: 'lock report' })).detail.job?.attempts).toMatchObject([
    { attempt: 3, failure: undefined },
    { attempt: 2, failure: 'TypeError ECONNREFUSED' },
    { attempt: 1, failure: 'TypeError ECONNREFUSED' },
  ])
})

test('each job with a problem is counted once, and sorts first', async () => {
  const { time, peer, createProcess, readAfter } = setUp()
  const { locks, kill } = createProcess('cron-1')
  void peer.job('a', { cron: '@monthly' }, () => {}).run()
  void peer.job('b', { cron: '* * * * *' }, () => {}).run()
  void peer.job('c', { cron: '* * * * *' }, hang).run()
  void Promise.allSettled([peer.job('d', { cron: '@monthly' }, () => expect.fail()).run()])
  void locks.job('e', { cron: '@monthly' }, hang).run()
  await time.advance(181_000)
  kill()
  const { jobs, totals } = await readAfter(18_000)
  expect(listRows(jobs)).toEqual(['b missed', 'c overdue', 'd failing', 'e not-renewing', 'a idle'])
  expect(totals).toMatchObject({ problemCount: 4, heldCount: 0 })
})

test('a healthy weekday job is no problem on Sunday, and is missed on Monday', async () => {
  const { time, peer, readAfter } = setUp()
  await time.advance(Date.parse('2026-01-02T03:00Z') - time.runtime().wallMs())
  await time.runUntilSettled(peer.job('report', { cron: '30 2 * * 1-5' }, () => {}).run())
  expect(listRows((await readAfter(2.5 * DAY_MS)).jobs)).toEqual(['report idle'])
  expect(listRows((await readAfter(DAY_MS / 2)).jobs)).toEqual(['report missed'])
})

test('a trigger and its outcome show before the next listing', async () => {
  const { time, peer, source, counts, read, readAfter } = setUp()
  const job = peer.job('sync', { cron: '@hourly' }, () => {})
  await time.runUntilSettled(job.run())
  await read()
  await time.runUntilSettled(peer.admin.triggerJob('sync'))
  await source.rereadJob('sync')
  expect((await read()).jobs.rows[0]?.pendingTrigger).toBeDefined()
  await time.runUntilSettled(job.run())
  expect((await readAfter(1000)).jobs.rows).toMatchObject([
    { pendingTrigger: undefined, lastSuccess: { attempt: 2, isTriggered: true } },
  ])
  expect(counts.jobLists).toBe(1)
  await time.runUntilSettled(peer.admin.removeJob('sync'))
  expect((await readAfter(11_000)).jobs.count).toBe(0)
})

test('the handler works below any path', async () => {
  const handle = ui(connect('memory:'))
  const get = (path: string, init?: RequestInit): Promise<Response> =>
    handle(new Request(`http://host${path}`, init))
  for (const path of ['/admin/locks', '/admin/locks/', '/https:evil.example'])
    expect(await (await get(path)).text()).toContain('<script src="?asset=app.js">')
  expect(await (await get('/admin/locks/data')).json()).toMatchObject({
    server: 'memory',
    locks: { rows: [] },
    allowsRelease: false,
  })
  expect((await get('/', { method: 'DELETE' })).status).toBe(405)
  const secret = ui(connect('memory:'), {
    url: 'postgres://u@h/db?password=abc&sslmode=require',
    allowRelease: true,
  })
  const getSecret = async (path: string, init?: RequestInit): Promise<Response> =>
    secret(new Request(`http://host${path}`, init))
  expect(await (await getSecret('/data')).json()).toMatchObject({
    server: 'postgres://u@h/db?…&sslmode=require',
  })
  expect(() => ui(undefined as never)).toThrow('ui needs a lock client')
  expect(() => ui(connect('memory:'), { allowRelase: true } as object)).toThrow(
    "unknown option 'allowRelase'",
  )
})
