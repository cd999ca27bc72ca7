import { mkdtempSync, readFileSync, readdirSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import type { BackendEvent } from '../../src/contract.ts'
import { BackendError } from '../../src/errors.ts'
import type { Backend } from '../../src/backend.ts'
import { connect } from '../../harness/connect.ts'
import { simulatedTime } from '../../src/testing/simulated.ts'
import type { PageQuery } from '../../src/ui/poller.ts'
import { LockPoller } from '../../src/ui/poller.ts'
import type { TimelineBar, LockRow, DashboardSnapshot } from '../../src/ui/api-types.ts'
import { History } from '../../src/ui/history.ts'
import { ui } from '../../src/ui/index.ts'
import { DAY_MS } from '../../src/util/time-units.ts'

/** A server whose listing takes `listMs`. It can be unavailable, and lose its data. */
function setUp(listMs = 0) {
  const time = simulatedTime()
  const runtime = time.runtime()
  const clocks = time.runtime()
  const store: { backend: Backend; isDown: boolean } = {
    backend: memoryBackend({ clocks }),
    isDown: false,
  }
  const listeners = new Set<(event: BackendEvent) => void>()
  const counts = { lists: 0, jobLists: 0, inspects: 0 }
  const list: Backend['list'] = async function* (prefixes, waiters) {
    counts[prefixes[0]?.startsWith('job:') ? 'jobLists' : 'lists'] += 1
    await new Promise<void>((resolve) => runtime.after(listMs, resolve))
    if (store.isDown) throw new BackendError('UNAVAILABLE', 'nobody is there')
    yield* store.backend.list(prefixes, waiters)
  }
  const execute: Backend['execute'] = (commands) => {
    counts.inspects += commands.filter(({ op }) => op === 'inspect').length
    return store.isDown
      ? commands.map(() => Promise.reject(new BackendError('UNAVAILABLE', 'nobody is there')))
      : store.backend.execute(commands)
  }
  const slowBackend: Backend = {
    kind: 'slow',
    execute,
    list,
    subscribe: (listener) => {
      listeners.add(listener)
      return () => void listeners.delete(listener)
    },
    diagnose: async () => [],
    close: async () => {},
  }
  const locks = connect(slowBackend, { runtime, ttl: '30s', requestTimeoutMs: 60_000 })
  const poller = new LockPoller(locks, 'redis://a b', runtime)
  return {
    time,
    locks,
    counts,
    store,
    poller,
    peer: connect(store.backend, { runtime: time.runtime(), ttl: '30s' }),
    /** Another process, which may die. */
    createProcess: (options: { readonly host?: string } = {}) => {
      const processRuntime = time.runtime(options)
      let isDead = false
      const processBackend: Backend = {
        ...slowBackend,
        execute: (commands) =>
          isDead ? commands.map(() => new Promise(() => {})) : slowBackend.execute(commands),
      }
      const kill = (): void => {
        processRuntime.kill()
        isDead = true
      }
      return {
        locks: connect(processBackend, {
          runtime: processRuntime,
          ttl: '30s',
          requestTimeoutMs: 60_000,
        }),
        kill,
      }
    },
    /** Ends the connections, as a restart of the server does. */
    disconnect: () => {
      for (const listener of listeners) listener({ type: 'failover' })
    },
    loseData: () => {
      store.backend = memoryBackend({ clocks })
      for (const listener of listeners) listener({ type: 'resync' })
    },
    /** Polls as an open page does, and returns the last snapshot. */
    pollFor: async (seconds: number, query: PageQuery = {}): Promise<DashboardSnapshot> => {
      for (let second = 1; second < seconds; second += 1) {
        await time.runUntilSettled(poller.snapshot(query, false))
        await time.advance(1000)
      }
      return time.runUntilSettled(poller.snapshot(query, false))
    },
  }
}

const getHoldEndings = ({ detail }: DashboardSnapshot): readonly string[] =>
  detail!.pastHolds.map(({ end }) => end)
const getIncidentTags = ({ incidents }: DashboardSnapshot): readonly string[] =>
  incidents.map(({ tag }) => tag)

test('ten open pages cost as much as one, and a slow listing is requested rarely', async () => {
  const { time, peer, counts, poller } = setUp(1000)
  await peer.acquire('a')
  for (let second = 0; second < 100; second += 1) {
    await time.runUntilSettled(
      Promise.all(Array.from({ length: 10 }, () => poller.snapshot({}, false))),
    )
    await time.advance(1000)
  }
  // Each list takes a second, and the poller pauses for five seconds after it, but not after the
  // first one.
  expect(counts.lists).toBeLessThanOrEqual(18)
  expect(counts.jobLists).toBeLessThanOrEqual(6)
  // Each second, the poller reads the names on the pages, and the recent force releases.
  expect(counts.inspects).toBeGreaterThan(140)
  expect(counts.inspects).toBeLessThanOrEqual(200)
  const before = { ...counts }
  await time.advance(600_000)
  expect(counts).toEqual(before)
})

test('it says who holds, who waits, and what was before', async () => {
  const { time, poller, peer } = setUp()
  const [first, second] = [
    await peer.acquire('deploy:a', { label: 'seven' }),
    await peer.acquire('deploy:b'),
  ]
  await time.runUntilSettled(poller.snapshot({}, false))
  void peer.acquire('deploy:b', { label: 'eight' })
  void peer.acquire('deploy:a').then((lease) => lease.release())
  await time.advance(1000)
  const open = { open: 'lock deploy:a' }
  const { title, rows, activeLockCount, waiterCount, detail } = await time.runUntilSettled(
    poller.snapshot(open, false),
  )
  expect({ names: activeLockCount, waiting: waiterCount, title }).toEqual({
    names: 2,
    waiting: 2,
    title: 'No problems: 2 locks are held, and 2 callers are waiting',
  })
  expect(rows.map(({ name, state, waiterCount }) => [name, state, waiterCount])).toEqual([
    ['deploy:a', 'held', 1],
    ['deploy:b', 'held', 1],
  ])
  expect(detail).toMatchObject({
    holders: [
      {
        fencingToken: String(first.fencingToken),
        displayName: expect.stringContaining('(seven)') as string,
        retained: false,
        releaseCommand: "holdfast release deploy:a --request --url 'redis://a b'",
      },
    ],
    waiterCount: 1,
    otherLocks: [{ name: 'deploy:b' }],
    pastHolds: [],
  })
  await second.release()
  await time.advance(1000)
  const later = await time.runUntilSettled(
    poller.snapshot({ text: 'DEPLOY:B', open: 'lock deploy:b' }, false),
  )
  const eighthLabel = expect.stringContaining('(eight)') as string
  expect(later.rows).toMatchObject([
    { name: 'deploy:b', holder: { displayName: eighthLabel }, bars: [{}, { owner: eighthLabel }] },
  ])
  expect(later.detail?.pastHolds).toMatchObject([{ key: 'lock deploy:b', end: 'released' }])
})

test('names that look alike share a row, unless one of them has a problem or is searched for', async () => {
  const { time, poller, peer } = setUp()
  for (let order = 1; order <= 8; order += 1) await peer.acquire(`order:${order}`)
  await peer.acquire('report')
  const rows = async (text = ''): Promise<readonly unknown[]> => {
    await time.advance(1000)
    return (await time.runUntilSettled(poller.snapshot({ text }, false))).rows.map(
      ({ name, groupedLockCount }) => [name, groupedLockCount],
    )
  }
  expect(await rows()).toEqual([
    ['order:*', 8],
    ['report', undefined],
  ])
  expect(await rows('order:')).toHaveLength(8)
})

test('a row shows when more callers may be waiting locally', async () => {
  const { time, poller, peer } = setUp()
  for (let count = 0; count < 50; count += 1) void peer.acquire('hot')
  await time.flush()
  const { rows, title } = await time.runUntilSettled(poller.snapshot({}, false))
  expect(title).toContain('at least 32 callers are waiting')
  expect(rows).toMatchObject([{ waiterCount: 32, mayHaveMoreWaiters: true }])
})

test('a semaphore shows its permits, and its row the limits on which clients disagree', async () => {
  const { time, pollFor, peer } = setUp()
  await time.runUntilSettled(peer.semaphore('gpu', 8).acquire({ permits: 2 }))
  expect((await pollFor(2)).rows[0]).not.toHaveProperty('mixedLimits')
  await time.runUntilSettled(peer.semaphore('gpu', 5).acquire())
  const { rows, detail } = await pollFor(2, { open: 'semaphore gpu' })
  expect(rows).toMatchObject([{ mixedLimits: [5, 8] }])
  expect(detail).toMatchObject({
    limits: [5, 8],
    holders: [
      { permits: 2, limit: 8 },
      { permits: 1, limit: 5 },
    ],
  })
})

test('a lock with a star in its name is no group of locks', async () => {
  const { time, poller, peer } = setUp()
  for (const name of ['1', '2', '3', '4', '5', '*']) await peer.acquire(`order:${name}`)
  const { rows } = await time.runUntilSettled(poller.snapshot({ text: 'order:' }, false))
  const { rows: folded } = await time.runUntilSettled(poller.snapshot({}, false))
  expect(rows.map(({ key }) => key)).toContain('lock order:*')
  expect(folded).toMatchObject([{ key: 'lock* order:', name: 'order:*', groupedLockCount: 6 }])
})

test('invisible letters of a name are shown in sentences, too', async () => {
  const { time, poller, peer } = setUp()
  const name = 'pay\u202Eroll'
  await peer.acquire(name)
  void peer.acquire(name)
  await time.advance(61_000)
  const { title, alerts, rows } = await time.runUntilSettled(poller.snapshot({}, false))
  expect(title).toMatch(/^pay⟨202e⟩roll keeps .* waiting$/)
  expect(alerts[0]).toMatchObject({ lockKey: `lock ${name}`, subject: 'pay⟨202e⟩roll' })
  expect(rows[0]).toMatchObject({ key: `lock ${name}`, name: 'pay⟨202e⟩roll' })
})

test('it says who waits for whom, if a holder waits itself', async () => {
  const { time, poller, peer } = setUp()
  const forever = new Promise<void>(() => {})
  const nested = (outer: string, inner: string): void =>
    void peer.run(outer, () => peer.run(inner, () => forever)).catch(() => {})
  void peer.run('c', () => forever)
  nested('b', 'c')
  await time.advance(100)
  nested('a', 'b')
  await time.advance(1000)
  const readAlerts = async (): Promise<readonly string[]> =>
    (await time.runUntilSettled(poller.snapshot({}, false))).alerts.map(
      ({ subject, summary }) => `${subject} ${summary}`,
    )
  expect(await readAlerts()).toEqual(['a waits for b.', 'b waits for c.'])
  // Two holders, each of which waits for the lock of the other.
  let proceed = (): void => {}
  const barrier = new Promise<void>((resolve) => (proceed = resolve))
  void peer.run('x', () => barrier.then(() => peer.run('y', () => forever)))
  void peer.run('y', () => barrier.then(() => peer.run('x', () => forever)))
  await time.advance(100)
  proceed()
  await time.advance(1000)
  expect(await readAlerts()).toEqual([
    'x and y wait for each other.',
    'a waits for b.',
    'b waits for c.',
  ])
})

test('it says who waits for whom, if the program has a prefix and the page has none', async () => {
  const time = simulatedTime()
  const shared = memoryBackend({ clocks: time.runtime() })
  const shop = connect(shared, { runtime: time.runtime(), prefix: 'shop:' })
  const forever = new Promise<void>(() => {})
  void shop.run('inner', () => forever)
  await time.advance(100)
  void shop.run('outer', () => shop.run('inner', () => forever))
  await time.advance(1000)
  const poller = new LockPoller(
    connect(shared, { runtime: time.runtime() }),
    undefined,
    time.runtime(),
  )
  const { alerts } = await time.runUntilSettled(poller.snapshot({}, false))
  expect(alerts).toMatchObject([{ subject: 'shop:outer', summary: 'waits for shop:inner.' }])
})

test('it names the frozen holder among thousands of healthy ones, and remembers the loss', async () => {
  const time = simulatedTime()
  const doomed = time.runtime()
  const shared = memoryBackend({ clocks: time.runtime() })
  const [healthy, frozen] = [
    connect(shared, { runtime: time.runtime() }),
    connect(shared, { runtime: doomed }),
  ]
  await time.runUntilSettled(
    Promise.all(Array.from({ length: 3000 }, (_, index) => healthy.acquire(`user/${index}`))),
  )
  await frozen.acquire('ledger', { label: 'month end' })
  const waiting = healthy.acquire('ledger')
  const poller = new LockPoller(
    connect(shared, { runtime: time.runtime() }),
    undefined,
    time.runtime(),
  )
  const takeSnapshot = async (): Promise<Awaited<ReturnType<LockPoller['snapshot']>>> =>
    time.runUntilSettled(poller.snapshot({}, false))
  await takeSnapshot()
  doomed.kill()
  await time.advance(8500)
  const { title, stuckLockCount, alerts } = await takeSnapshot()
  expect(title).toMatch(/^host-\d+ pid \d+ \(month end\) has stopped renewing$/)
  expect(stuckLockCount).toBe(1)
  expect(alerts).toMatchObject([
    { lockKey: 'lock ledger', details: expect.stringContaining('gets ledger in') as string },
  ])
  for (let second = 0; second < 20; second += 1) {
    await time.advance(1000)
    await takeSnapshot()
  }
  await waiting
  const { incidents, title: after } = await takeSnapshot()
  expect(incidents).toMatchObject([{ tag: 'lost', key: 'lock ledger' }])
  expect(after).toMatch(/^Recently, one lock was lost. Now 3,001 locks are held/)
})

test('a holder that stops at its maxHold is not stuck, and an unobserved release is no loss', async () => {
  const { time, poller, locks } = setUp()
  const lease = await locks.acquire('job')
  void locks.acquire('short', { maxHold: '29s' })
  await time.advance(100)
  await time.runUntilSettled(poller.snapshot({}, false))
  await time.advance(20_000)
  expect((await time.runUntilSettled(poller.snapshot({}, false))).stuckLockCount).toBe(0)
  await lease.release()
  await time.advance(20_000)
  expect((await time.runUntilSettled(poller.snapshot({}, false))).incidents).toEqual([])
})

test('with a file, it reads without a page, and knows the night after a restart', async () => {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-ui-'))
  onTestFinished(() => rmSync(folder, { recursive: true }))
  const file = join(folder, 'night.jsonl')
  const { time, locks } = setUp()
  const runtime = time.runtime()
  expect(() => new LockPoller(locks, undefined, runtime, join(folder, 'missing', 'file'))).toThrow(
    'ENOENT',
  )
  void new LockPoller(locks, undefined, runtime, file)
  await time.advance(1000)
  const lease = await locks.acquire('nightly', { label: 'report' })
  await time.advance(60_000)
  await lease.release()
  await time.advance(3000)
  await time.runUntilSettled(locks.close())
  await time.advance(3000)
  const later = new LockPoller(connect('memory:'), undefined, runtime, file)
  const { rows, detail } = await later.snapshot({ open: 'lock nightly' }, false)
  expect(rows).toMatchObject([
    {
      name: 'nightly',
      state: 'free',
      bars: [{ owner: 'host-1 pid 1001 (report)', end: 'released' }],
    },
  ])
  expect(detail?.pastHolds).toHaveLength(1)
})

test('a night with a million holds stays within its bounds, and each loss is there in the morning', () => {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-ui-'))
  onTestFinished(() => rmSync(folder, { recursive: true }))
  const file = join(folder, 'night.jsonl')
  const start = 1_767_225_600_000
  const history = new History(start, file)
  let largest = 0
  for (let second = 0; second < 86_000; second += 1) {
    const now = start + second * 1000
    for (let index = 0; index < 12; index += 1)
      history.add({
        hold: {
          key: `lock order:${index}`,
          owner: 'web-1',
          fencingToken: String(now),
          from: now - 500,
          to: now,
          waitedMs: 3,
          end: 'released',
        },
      })
    if (second % 1000 === 0)
      history.add({ event: { at: now, tag: 'lost', key: `lock ${second}`, text: 'lost' } })
    if (second % 3 === 0)
      history.add({ event: { at: now, tag: 'new leader', key: 'election a', text: 'leads' } })
    if (second % 60 === 0) history.recordPollAndFlush(now, second % 7)
    if (second % 500 === 0) largest = Math.max(largest, statSync(file).size)
  }
  expect(largest).toBeLessThan(20_000_000)
  const later = new History(start + 86_000_000, file)
  for (const instance of [history, later]) {
    expect(instance.events.filter(({ tag }) => tag === 'lost')).toHaveLength(86)
    expect([...instance.getHoldsBetween(0, Infinity).values()].flat().length).toBeLessThanOrEqual(
      50_000,
    )
  }
})

test('a file that holdfast ui did not write stays as it is, and so do those beside it', () => {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-ui-'))
  onTestFinished(() => rmSync(folder, { recursive: true }))
  const file = join(folder, 'app.jsonl')
  // The last one is a log that was rotated a moment ago.
  for (const text of [
    '{\n  "name": "shop"\n}\n',
    '{"event":"payment received"}\n',
    '{"holdfast":"started"}\n',
    '',
  ]) {
    writeFileSync(file, text)
    expect(() => new History(0, file)).toThrow('is not a holdfast history file')
    expect(readFileSync(file, 'utf8')).toBe(text)
  }
  rmSync(file)
  writeFileSync(`${file}.new`, 'somebody else')
  const history = new History(0, file)
  history.recordPollAndFlush(0, 1)
  expect(new History(0, file).polledPeriod).toEqual({ since: 0, until: 0 })
  expect(readdirSync(folder)).toEqual(['app.jsonl', 'app.jsonl.new'])
  expect(readFileSync(`${file}.new`, 'utf8')).toBe('somebody else')
})

test('a history file that was rotated or removed is continued, but not one that another program has replaced', () => {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-ui-'))
  onTestFinished(() => rmSync(folder, { recursive: true }))
  const file = join(folder, 'night.jsonl')
  const history = new History(0, file)
  const readPolledPeriod = (): unknown => new History(0, file).polledPeriod
  for (const [minute, change] of [
    () => {},
    () => writeFileSync(file, ''),
    () => rmSync(file),
  ].entries()) {
    change()
    history.recordPollAndFlush(minute * 60_000, 0)
    expect(readPolledPeriod()).toEqual({ since: 0, until: minute * 60_000 })
  }
  writeFileSync(file, 'somebody else')
  history.recordPollAndFlush(180_000, 0)
  expect(history.writeError).toContain('is not a holdfast history file')
  expect(readFileSync(file, 'utf8')).toBe('somebody else')
})

test('a history file never exceeds its size limit, whatever the names are', () => {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-ui-'))
  onTestFinished(() => rmSync(folder, { recursive: true }))
  const file = join(folder, 'night.jsonl')
  const history = new History(0, file)
  let largest = 0
  for (let second = 0; second < 60; second += 1) {
    const at = second * 1000
    for (let index = 0; index < 2000; index += 1) {
      const key = `lock ${'订单'.repeat(80)}${index}`
      history.add({
        hold: {
          key,
          owner: 'web-1',
          fencingToken: '1',
          from: at,
          to: at,
          waitedMs: 0,
          end: 'released',
        },
      })
    }
    history.recordPollAndFlush(at, 0)
    largest = Math.max(largest, statSync(file).size)
  }
  expect(largest).toBeGreaterThan(15_000_000)
  expect(largest).toBeLessThanOrEqual(20_000_000)
  // The newest ones are left.
  expect(
    [...new History(60_000, file).getHoldsBetween(59_000, 60_000).values()].flat(),
  ).toHaveLength(2000)
})

test('incidents are grouped: a thousand locks of a dead process, and a leader that changes every second', async () => {
  const { pollFor, createProcess, time } = setUp()
  const doomed = createProcess()
  for (let name = 0; name < 1000; name += 1) void doomed.locks.acquire(`tenant-${name}`)
  await pollFor(3)
  doomed.kill()
  const dead = await pollFor(20)
  expect(dead.alerts).toHaveLength(1)
  expect(dead.stuckLockCount).toBe(1000)
  expect(dead.rows).toMatchObject([{ groupedLockCount: 1000, state: 'stuck' }])
  // A click on the row searches for the process, and shows its locks.
  const [{ name: process }] = dead.rows as [LockRow]
  expect((await pollFor(1, { text: process })).rows.length).toBeGreaterThan(50)
  const after = await pollFor(20)
  expect(after.lostLeaseCount).toBe(1000)
  expect(after.incidents).toMatchObject([{ tag: 'lost', others: 999 }])
  // They are still one row when nobody holds them any more, and a search for the process finds
  // them.
  expect(after.rows).toMatchObject([
    { groupedLockCount: 1000, state: 'free', lastHold: { end: 'lost' } },
  ])
  expect((await pollFor(1, { text: after.rows[0]!.name })).rows.length).toBeGreaterThan(50)
  const candidates = [createProcess(), createProcess()]
  for (let term = 0; term < 20; term += 1) {
    const lease = await time.runUntilSettled(
      candidates[term % 2]!.locks.election('scheduler').acquire(),
    )
    await pollFor(2)
    await lease.release()
  }
  expect((await pollFor(2)).incidents).toMatchObject([
    { tag: 'new leader', times: 20 },
    { tag: 'lost' },
  ])
})

test('many long waits do not push a loss out of the list', async () => {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-ui-'))
  onTestFinished(() => rmSync(folder, { recursive: true }))
  const file = join(folder, 'night.jsonl')
  const { time, locks } = setUp()
  const runtime = time.runtime()
  const history = new History(runtime.wallMs(), file)
  const at = runtime.wallMs()
  history.add({ event: { at, tag: 'lost', key: 'lock ledger', text: 'lost' } })
  for (let wait = 0; wait < 1000; wait += 1)
    history.add({ event: { at: at + wait, tag: 'long wait', key: `lock ${wait}`, text: 'waited' } })
  history.recordPollAndFlush(at, 0)
  const { incidents } = await time.runUntilSettled(
    new LockPoller(locks, undefined, runtime, file).snapshot({}, false),
  )
  expect(incidents.at(-1)).toMatchObject({ tag: 'lost', key: 'lock ledger' })
  expect(incidents.length).toBeLessThan(500)
})

test('a job stays visible with its last success, which is listed rarely', async () => {
  const { time, createProcess, counts, pollFor } = setUp()
  const { locks } = createProcess({ host: 'cron-1' })
  await pollFor(1)
  let finish = (): void => {}
  const running = locks
    .job('report', { cron: '@monthly' }, () => new Promise<void>((resolve) => (finish = resolve)))
    .run()
  const owner = expect.stringContaining('cron-1') as string
  expect((await pollFor(3)).jobs).toEqual([
    {
      key: 'lock report',
      name: 'report',
      state: 'running',
      run: expect.objectContaining({ owner }),
      lock: expect.objectContaining({ bars: [expect.objectContaining({ owner })] }),
    },
  ])
  finish()
  await time.runUntilSettled(running)
  const { nextAt } = (await time.runUntilSettled(locks.admin.inspectJob('report')))!
  const done = {
    name: 'report',
    state: 'idle',
    schedule: '@monthly (UTC)',
    nextAt: nextAt!.getTime(),
    lastSuccess: { owner },
  }
  // The end of a run is followed by a read of that job, without a listing.
  expect((await pollFor(2)).jobs).toMatchObject([done])
  expect(counts.jobLists).toBe(1)
  await pollFor(100)
  expect(counts.jobLists).toBeLessThanOrEqual(11)
  await time.advance(2 * 3_600_000)
  expect(await pollFor(1)).toMatchObject({ title: 'Nothing is locked', rows: [], jobs: [done] })
  expect((await pollFor(1, { text: 'other' })).jobs).toEqual([])
  await time.runUntilSettled(locks.admin.removeJob('report'))
  expect((await pollFor(12)).jobs).toEqual([])
})

test('an overdue run is an alert and one incident, and sorts before other jobs', async () => {
  const { time, createProcess, pollFor } = setUp()
  const { locks } = createProcess({ host: 'cron-1' })
  await time.runUntilSettled(locks.job('backup', { cron: '@monthly' }, () => {}).run())
  void locks.job('sync', { cron: '* * * * *' }, () => new Promise(() => {})).run()
  expect((await pollFor(50)).title).toMatch(/^No problems/)
  const snapshot = await pollFor(30)
  expect(snapshot).toMatchObject({
    title: 'sync is overdue',
    stuckLockCount: 1,
    alerts: [{ state: 'overdue', details: expect.stringContaining('cron-1') as string }],
    jobs: [{ name: 'sync', state: 'overdue' }, { name: 'backup' }],
  })
  expect(getIncidentTags(snapshot)).toEqual(['overdue'])
})

test('a failing and a missed job reach the headline and sort first, until they succeed', async () => {
  const { time, createProcess, pollFor } = setUp()
  const { locks } = createProcess({ host: 'cron-1' })
  const succeed = (name: string, cron: string) =>
    time.runUntilSettled(locks.job(name, { cron }, () => {}).run())
  await succeed('sync', '@hourly')
  await time.advance(3_600_000 + 120_000)
  await succeed('backup', '@daily')
  const error = Object.assign(new TypeError('a secret'), { code: 'ECONNREFUSED' })
  const report = locks.job('report', { cron: '@monthly' }, () => Promise.reject(error))
  await expect(time.runUntilSettled(report.run())).rejects.toBe(error)
  const snapshot = await pollFor(1)
  expect(snapshot).toMatchObject({
    title: 'sync has missed a run, and report is failing',
    alerts: [
      { state: 'missed', search: 'sync' },
      { state: 'failing', details: expect.stringMatching(/^Attempt 1 .* on cron-1 /) as string },
    ],
    jobs: [
      { name: 'sync', state: 'missed' },
      { name: 'report', state: 'failing', lastFailure: { reason: 'TypeError ECONNREFUSED' } },
      { name: 'backup', state: 'idle' },
    ],
  })
  expect((await pollFor(1, { text: 'backup' })).title).toBe(snapshot.title)
  await succeed('sync', '@hourly')
  await succeed('report', '@monthly')
  const recovered = await pollFor(12, { text: 'report' })
  expect(recovered).toMatchObject({
    title: 'Nothing is locked',
    jobs: [{ state: 'idle', lastSuccess: { attempt: 2 }, lastFailure: { attempt: 1 } }],
  })
})

test('a healthy weekday job is no problem on Sunday, and is missed on Monday', async () => {
  const { time, peer, pollFor } = setUp()
  const friday = Date.parse('2026-01-02T03:00Z')
  await time.advance(friday - time.runtime().wallMs())
  await time.runUntilSettled(peer.job('report', { cron: '30 2 * * 1-5' }, () => {}).run())
  await time.advance(2.5 * DAY_MS)
  expect(await pollFor(1)).toMatchObject({
    title: 'Nothing is locked',
    jobs: [{ state: 'idle', nextAt: friday + 3 * DAY_MS - 1_800_000 }],
  })
  await time.advance(DAY_MS / 2)
  expect((await pollFor(2)).title).toBe('report has missed a run')
})

test('a job replaces the row of its lock, except in a past window', async () => {
  const { time, peer, pollFor } = setUp()
  await peer.acquire('other')
  void peer.job('sync', { cron: '* * * * *' }, () => new Promise(() => {})).run()
  const [jobs, rows] = [[{ name: 'sync' }], [{ name: 'other' }]]
  expect(await pollFor(3)).toMatchObject({ jobs, rows, lockCountInWindow: 2 })
  expect(await pollFor(1, { only: 'stuck' })).toMatchObject({ jobs: [], rows: [] })
  expect(await pollFor(60, { only: 'stuck' })).toMatchObject({ jobs, rows: [] })
  const to = String(time.runtime().wallMs() - 5000)
  expect(await pollFor(1, { to })).toMatchObject({ jobs: [], rows: [...rows, ...jobs] })
})

test('a paused job misses no run, and an action shows before the next listing', async () => {
  const { time, peer, poller, counts, pollFor } = setUp()
  const job = peer.job('sync', { cron: '@hourly' }, () => {})
  await time.runUntilSettled(job.run())
  await pollFor(1)
  await time.runUntilSettled(poller.operateJob('pause', 'sync', 'outage'))
  const paused = { state: 'paused', pause: { owner: 'a dashboard user', reason: 'outage' } }
  expect((await pollFor(1, { open: 'lock sync' })).detail?.job).toMatchObject(paused)
  await time.runUntilSettled(poller.operateJob('trigger', 'sync'))
  expect((await pollFor(1)).jobs).toMatchObject([{ pendingTrigger: { owner: 'a dashboard user' } }])
  // No poll sees this run.
  await time.runUntilSettled(job.run())
  const [served] = (await pollFor(2)).jobs
  expect(served?.lastSuccess?.attempt).toBe(2)
  expect(served?.pendingTrigger).toBeUndefined()
  expect(counts.jobLists).toBe(1)
  await time.advance(DAY_MS)
  expect(await pollFor(2)).toMatchObject({ alerts: [], jobs: [paused] })
})

test('many failing jobs share one alert, whose search finds them', async () => {
  const { time, peer, pollFor } = setUp()
  for (const name of 'abcdefgh') {
    const job = peer.job(name, { cron: '@monthly' }, () => name === 'h' || expect.fail())
    await time.runUntilSettled(Promise.allSettled([job.run()]))
  }
  const { title, alerts } = await pollFor(1)
  expect(title).toBe('7 jobs are failing')
  expect(alerts).toMatchObject([{ details: 'a, b, c, d, e and others.' }])
  expect((await pollFor(1, { text: alerts[0]!.search! })).matchingJobCount).toBe(7)
})

test('the page says when the server has more jobs than it reads', async () => {
  const { time, peer, pollFor } = setUp()
  const runs = Array.from({ length: 1001 }, (_, tenant) =>
    peer.job(`sync:${tenant}`, { cron: '@monthly' }, () => {}).run(),
  )
  await time.runUntilSettled(Promise.all(runs))
  expect(await pollFor(1)).toMatchObject({
    matchingJobCount: 1000,
    jobWarning: 'This page reads only 1,000 jobs. The others may have problems.',
  })
})

const JOB = { open: 'lock job' }

test('the end of each hold is classified by what the poller observed', async () => {
  const { pollFor, createProcess, store, time } = setUp()
  const [first, doomed, forceReleased, unseen] = [
    createProcess(),
    createProcess(),
    createProcess(),
    createProcess(),
  ]
  const operator = createProcess({ host: 'bastion-1' })
  const lease = await first.locks.acquire('job')
  await pollFor(3, JOB)
  await lease.release()
  expect(getHoldEndings(await pollFor(3, JOB))).toEqual(['released'])

  const lost = await doomed.locks.acquire('job')
  await pollFor(3, JOB)
  doomed.kill()
  const next = forceReleased.locks.acquire('job')
  const after = await pollFor(40, JOB)
  expect(getHoldEndings(after)).toEqual(['lost', 'released'])
  expect(getIncidentTags(after)).toEqual(['lost'])
  expect(lost.fencingToken).toBe(BigInt(after.detail!.pastHolds[0]!.fencingToken))
  // An exclusive lock has one holder at a time.
  expect(after.detail!.pastHolds[0]!.to).toBeLessThanOrEqual(after.detail!.holders[0]!.since)

  expect(
    await time.runUntilSettled(operator.locks.admin.forceRelease('job', (await next).fencingToken)),
  ).toBe(true)
  const afterForceRelease = await pollFor(3, JOB)
  expect(getHoldEndings(afterForceRelease)).toEqual(['taken away', 'lost', 'released'])
  const operatorText = expect.stringMatching(/^bastion-1 .* force-released it from /) as string
  expect(afterForceRelease.incidents[0]).toMatchObject({
    tag: 'taken away',
    key: 'lock job',
    text: operatorText,
  })

  // It is released while the page cannot reach the server.
  await time.runUntilSettled(unseen.locks.acquire('job'))
  await pollFor(3, JOB)
  unseen.kill()
  store.isDown = true
  expect(await pollFor(40, JOB)).toMatchObject({
    title: 'The server is not responding',
    alerts: [],
  })
  store.isDown = false
  const afterRecovery = await pollFor(3, JOB)
  expect(getHoldEndings(afterRecovery)).toEqual(['not seen', 'taken away', 'lost', 'released'])
  expect(getIncidentTags(afterRecovery)).toEqual(['no answer', 'taken away', 'lost'])

  // No lock was held meanwhile.
  store.isDown = true
  await pollFor(5, JOB)
  store.isDown = false
  expect((await pollFor(3, JOB)).incidents[0]).toMatchObject({
    tag: 'no answer',
    text: expect.stringMatching(/\w\.$/) as string,
  })
})

test('a frozen process and a dead one both lose their lock, and only one of them is seen again', async () => {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-ui-'))
  onTestFinished(() => rmSync(folder, { recursive: true }))
  const file = join(folder, 'night.jsonl')
  const { time, store, peer } = setUp()
  const [dead, frozen] = [time.runtime(), time.runtime()]
  const shop = connect(store.backend, { runtime: frozen })
  const poller = new LockPoller(peer, undefined, time.runtime(), file)
  await connect(store.backend, { runtime: dead }).acquire('import')
  await shop.acquire('payout')
  await time.advance(2000)
  dead.kill()
  frozen.pause()
  await time.advance(40_000)
  frozen.resume()
  const recoveredAt = (): unknown =>
    new History(0, file).events.map(({ tag, key, recoveredAt }) => [
      tag,
      key,
      recoveredAt !== undefined,
    ])
  await time.advance(2000)
  expect(recoveredAt()).toEqual([
    ['lost', 'lock import', false],
    ['lost', 'lock payout', false],
  ])
  await shop.acquire('payout')
  await time.advance(2000)
  expect(recoveredAt()).toEqual([
    ['lost', 'lock import', false],
    ['lost', 'lock payout', true],
  ])
  void peer.acquire('payout')
  await time.advance(70_000)
  const { title } = await time.runUntilSettled(poller.snapshot({}, false))
  expect(title).toMatch(
    /^Recently, 2 locks were lost. Now payout keeps host-\d+ pid \d+.* waiting$/,
  )
})

test('a hold that ends because the server restarts without its data is not shown as released', async () => {
  const { pollFor, createProcess, loseData, store } = setUp()
  await createProcess().locks.acquire('job')
  await pollFor(10, JOB)
  store.isDown = true
  await pollFor(3, JOB)
  loseData()
  store.isDown = false
  const after = await pollFor(10, JOB)
  expect(after.detail).toMatchObject({ holders: [] })
  expect(getHoldEndings(after)).toEqual(['not seen'])
})

test.for([
  { restart: 'a restart that fails some polls', downSeconds: 3 },
  { restart: 'a restart between two polls', downSeconds: 0 },
])(
  'after $restart, the headline tells the missing locks from earlier losses',
  async ({ downSeconds }) => {
    const { pollFor, createProcess, disconnect, loseData, store } = setUp()
    const [crashing, surviving] = [createProcess(), createProcess()]
    for (let index = 0; index < 12; index += 1) await crashing.locks.acquire(`old-${index}`)
    for (let index = 0; index < 16; index += 1) await surviving.locks.acquire(`new-${index}`)
    await pollFor(3)
    crashing.kill()
    expect((await pollFor(40)).title).toMatch(/^Recently, 12 locks were lost\. Now 16 locks/)
    disconnect()
    store.isDown = downSeconds > 0
    await pollFor(downSeconds)
    loseData()
    store.isDown = false
    const title =
      'Recently, 12 locks were lost, then the connection to the server broke, and 16 held locks were gone afterwards. Now nothing is locked'
    const after = await pollFor(10, { open: 'lock new-0' })
    expect(after.title).toBe(title)
    expect(getHoldEndings(after)).toEqual(['not seen'])

    // A second outage neither hides them nor counts them again.
    store.isDown = true
    await pollFor(3)
    store.isDown = false
    expect((await pollFor(3)).title).toBe(title)
  },
)

test('a new connection that finds all locks is no incident, and a long outage is still recent', async () => {
  const { pollFor, createProcess, disconnect, store, time } = setUp()
  const lease = await createProcess().locks.acquire('job')
  await pollFor(3)
  disconnect()
  expect((await pollFor(3)).incidents).toEqual([])
  await lease.release()
  await pollFor(3)
  store.isDown = true
  await pollFor(3)
  await time.advance(3_600_000)
  store.isDown = false
  expect((await pollFor(3)).title).toMatch(/^Recently, the server was unavailable\. /)
})

test('two dead processes of one machine are one finding', async () => {
  const { pollFor, createProcess } = setUp()
  const processes = [createProcess({ host: 'db-1' }), createProcess({ host: 'db-1' })]
  for (const [index, { locks }] of processes.entries()) await locks.acquire(`job-${index}`)
  await pollFor(3)
  for (const { kill } of processes) kill()
  expect((await pollFor(20)).title).toBe('2 processes of db-1 have stopped renewing')
})

test('a process with two labels has one name, and what it has lost shows since when it was silent', async () => {
  const { pollFor, createProcess } = setUp()
  const { locks, kill } = createProcess({ host: 'shop-1' })
  for (const label of ['month end', 'cron']) await locks.acquire(label, { label })
  await pollFor(3)
  kill()
  expect((await pollFor(20)).title).toMatch(/^shop-1 pid \d+ has stopped renewing$/)
  const { incidents, rows, lockCountInWindow } = await pollFor(20)
  // It also says which other locks are affected, and names the first one with its own label.
  const text = expect.stringMatching(/^shop-1 pid \d+ \(cron\) did not renew for 30 s/) as string
  expect(incidents).toMatchObject([{ key: 'lock cron', others: 1, text }])
  for (const { bars } of rows) {
    const [{ from, to, renewedAt }] = bars as [TimelineBar]
    expect(renewedAt).toBeGreaterThanOrEqual(from)
    expect(renewedAt).toBeLessThan(to!)
  }
  // The number above the rows counts them all.
  expect(lockCountInWindow).toBe(2)
})

test('two processes that lose the same lock, one after the other, are two events', async () => {
  const { pollFor, createProcess } = setUp()
  for (const host of ['shop-1', 'shop-2']) {
    const { locks, kill } = createProcess({ host })
    await locks.acquire('job')
    await pollFor(3)
    kill()
    await pollFor(40)
  }
  const { incidents, title } = await pollFor(1)
  expect(title).toMatch(/^Recently, one lock was lost\. /)
  const lostBy = (host: string): unknown =>
    expect.stringMatching(new RegExp(`^${host} .* did not renew`))
  expect(incidents).toMatchObject([{ text: lostBy('shop-2') }, { text: lostBy('shop-1') }])
})

test('after the server has lost its data, a long wait is not reported again', async () => {
  const { pollFor, createProcess, loseData } = setUp()
  const [holder, caller] = [createProcess(), createProcess()]
  await holder.locks.acquire('job')
  void caller.locks.acquire('job')
  expect(getIncidentTags(await pollFor(70))).toEqual(['long wait'])
  loseData()
  await holder.locks.acquire('job')
  const { incidents } = await pollFor(80)
  expect(incidents.map(({ tag, times = 1 }) => [tag, times])).toEqual([['long wait', 1]])
})

test('it reports since when it has polled, and the gaps', async () => {
  const { pollFor, time, peer } = setUp()
  await peer.acquire('job')
  const start = (await pollFor(2)).watchedSince
  await time.advance(3_600_000)
  const later = await pollFor(1)
  expect(later.watchedSince).toBe(start)
  expect(later.incidents).toMatchObject([
    { tag: 'not watched', text: 'For 1h 0m, the dashboard did not poll the server.' },
  ])
})

test('one caller that waits for over a minute is a finding, unless that is usual for the name, or it stands by', async () => {
  const { pollFor, createProcess, time } = setUp()
  const [holder, caller, standby] = [createProcess(), createProcess(), createProcess()]
  const lease = await holder.locks.acquire('job')
  void holder.locks.election('leader').acquire()
  void standby.locks.election('leader').acquire()
  const stop = new AbortController()
  void caller.locks.acquire('job', { signal: stop.signal }).catch(() => {})
  expect(await pollFor(50)).toMatchObject({ alerts: [], waiterCount: 1 })
  const afterAMinute = await pollFor(20)
  expect(afterAMinute.title).toMatch(/^job keeps .* waiting$/)
  expect(afterAMinute.alerts).toHaveLength(1)
  // It gives up. That is in the list in the morning.
  stop.abort()
  expect(getIncidentTags(await pollFor(3))).toEqual(['long wait'])
  await lease.release()

  // Each batch takes two minutes, and the next one always waits for it.
  const clock = time.runtime()
  const titles: string[] = []
  const run = () =>
    void createProcess().locks.run(
      'batch',
      () => new Promise<void>((resolve) => void clock.after(120_000, resolve)),
    )
  run()
  for (let batch = 0; batch < 5; batch += 1) {
    run()
    titles.push((await pollFor(100)).title)
    await pollFor(20)
  }
  expect(titles[0]).toMatch(/^batch keeps .* waiting$/)
  expect(titles[4]).toContain('one caller is waiting')
  const { incidents } = await pollFor(1, { text: 'batch' })
  expect(incidents).toMatchObject([
    { tag: 'long wait', text: expect.stringMatching(/^kept .* waiting/) as string },
  ])
})

test('callers that time out and retry count as a long wait, too', async () => {
  const { pollFor, createProcess } = setUp()
  const [holder, caller] = [createProcess(), createProcess()]
  await holder.locks.acquire('page')
  let isOpen = true
  const retryAcquire = async (): Promise<void> => {
    while (isOpen) await caller.locks.acquire('page', { wait: '10s' }).catch(() => {})
  }
  void retryAcquire()
  expect(await pollFor(50)).toMatchObject({ alerts: [], waiterCount: 1 })
  const { title, alerts } = await pollFor(20)
  expect(title).toMatch(/^page keeps .* waiting$/)
  expect(alerts[0]!.details).toMatch(
    /^Callers have been waiting for 1:\d\d, and some have timed out or canceled\. /,
  )
  isOpen = false
  await pollFor(20)
})

test('if there are more names than the page reads, it does not say that all is well with them', async () => {
  const { pollFor, locks } = setUp()
  const leases = await Promise.all(
    Array.from({ length: 10_001 }, (_, index) => locks.acquire(`order/${index}`)),
  )
  expect(await pollFor(1)).toMatchObject({
    title:
      'No problems in the 10,000 names that this page reads: 10,000 locks are held, and no caller is waiting',
    isPartial: true,
  })
  await Promise.all(leases.map((lease) => lease.release()))
})

test('the commands to copy name the whole lock', async () => {
  const locks = connect('memory:', { prefix: 'shop:' })
  await locks.acquire('order:45')
  const { detail } = await new LockPoller(locks, 'redis://host').snapshot(
    { open: 'lock order:45' },
    false,
  )
  expect(detail).toMatchObject({
    name: 'order:45',
    holders: [{ releaseCommand: 'holdfast release shop:order:45 --request --url redis://host' }],
  })
  // Without an address, the command would ask another server, and say that the lock is free.
  const unnamed = await new LockPoller(locks, undefined).snapshot({ open: 'lock order:45' }, false)
  expect(unnamed.detail?.holders[0]).not.toHaveProperty('release')
})

test('the handler works below any path', async () => {
  const handle = ui(connect('memory:'))
  const get = (path: string, init?: RequestInit): Promise<Response> =>
    handle(new Request(`http://host${path}`, init))
  for (const path of ['/admin/locks', '/admin/locks/', '/https:evil.example'])
    expect(await (await get(path)).text()).toContain('<script src="?asset=app.js">')
  expect(await (await get('/admin/locks/data')).json()).toMatchObject({
    server: 'memory',
    title: 'Nothing is locked',
    rows: [],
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

test('the timeline is as short as what there is to show, and a chosen one has its usual length', async () => {
  const { time, poller, peer } = setUp()
  await peer.acquire('a')
  const getWindowSeconds = async (query = {}): Promise<number> => {
    const { from, to } = await time.runUntilSettled(poller.snapshot(query, false))
    return Math.round((to - from) / 1000)
  }
  const lengths = [await getWindowSeconds()]
  for (const seconds of [30, 60, 120, 3600]) {
    await time.advance(seconds * 1000)
    lengths.push(await getWindowSeconds())
  }
  expect(lengths).toEqual([20, 35, 103, 257, 900])
  expect(await getWindowSeconds({ minutes: '60' })).toBe(3600)
  // A click into the last 24 hours.
  await time.advance(1000)
  expect(await getWindowSeconds({ to: '1000000' })).toBe(900)
})

test('a window in the past has the locks of that time, and a lost one comes first', async () => {
  const time = simulatedTime()
  const doomed = time.runtime()
  const shared = memoryBackend({ clocks: time.runtime() })
  const [healthy, frozen] = [
    connect(shared, { runtime: time.runtime() }),
    connect(shared, { runtime: doomed }),
  ]
  const poller = new LockPoller(
    connect(shared, { runtime: time.runtime() }),
    undefined,
    time.runtime(),
    true,
  )
  await frozen.acquire('z')
  await healthy.acquire('a')
  await time.advance(2000)
  doomed.kill()
  await time.advance(60_000)
  const { at } = await time.runUntilSettled(poller.snapshot({}, false))
  await time.advance(3_600_000)
  for (const name of ['later', 'z']) await healthy.acquire(name)
  await time.advance(2000)
  const { rows } = await time.runUntilSettled(poller.snapshot({ to: String(at) }, false))
  expect(rows.map(({ name }) => name)).toEqual(['z', 'a'])
  // Another client holds it now.
  expect(rows[0]).toMatchObject({ state: 'free', lastHold: { end: 'lost' } })
  expect(rows[0]).not.toHaveProperty('holder')
})

test('a detached lease raises no alert, and its expiry is not an incident', async () => {
  const { time, createProcess, pollFor } = setUp()
  const { locks, kill } = createProcess()
  await time.runUntilSettled(locks.acquire('seat', { detached: true, ttl: '10m' }))
  await time.runUntilSettled(locks.acquire('other', { detached: true, ttl: '10m' }))
  kill()
  const open = { open: 'lock seat' }
  await time.advance(500_000)
  const { alerts, detail } = await pollFor(2, open)
  expect(alerts).toEqual([])
  expect(detail).toMatchObject({ state: 'held', otherLocks: [] })
  expect(detail!.holders[0]).toMatchObject({
    isDetached: true,
    releaseCommand: expect.stringContaining('--force'),
  })
  expect(detail!.holders[0]).not.toHaveProperty('livenessCommand')
  const later = await pollFor(110, open)
  expect([getHoldEndings(later), getIncidentTags(later), later.lostLeaseCount]).toEqual([
    ['expired'],
    [],
    0,
  ])
})

test('a long wait for a detached lease says when it expires, and blames no process', async () => {
  const { time, createProcess, pollFor } = setUp()
  const [holder, waiter] = [createProcess().locks, createProcess().locks]
  const { token } = await time.runUntilSettled(holder.acquire('a', { detached: true, ttl: '10m' }))
  await time.runUntilSettled(holder.acquire('b', { detached: true, ttl: '10m' }))
  for (const name of ['a', 'b']) void waiter.acquire(name)
  const { alerts } = await pollFor(70)
  expect(alerts.map(({ subject, process }) => [subject, process])).toEqual([
    ['a', undefined],
    ['b', undefined],
  ])
  expect(alerts[0]!.details).toMatch(/The lease is detached, and expires in 8:5\d\./)
  await time.runUntilSettled(holder.release('a', token))
  expect(getHoldEndings(await pollFor(3, { open: 'lock a' }))).toEqual(['released'])
})
