import fs, {
  appendFileSync,
  linkSync,
  mkdtempSync,
  readFileSync,
  readdirSync,
  rmSync,
  statSync,
  unlinkSync,
  writeFileSync,
} from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import type { FileClock } from '../../../src/backends/file/clock.ts'
import { prepareDirectory } from '../../../src/backends/file/directory.ts'
import { encodeLine, type LogOp } from '../../../src/backends/file/log-line.ts'
import type { Replica } from '../../../src/backends/file/replica.ts'
import { type LogEvents, SegmentLog } from '../../../src/backends/file/segment-log.ts'
import type { LockRequest, HeldResult } from '../../../src/contract.ts'
import { type FakeClock, fakeClock } from './helpers/fake-clock.ts'

const NO_EVENTS: LogEvents = { onLineApplied: () => {}, onSegmentsSkipped: () => {} }

interface LogDirectory {
  readonly directory: string
  readonly clock: FakeClock
  open(instance: string, events?: Partial<LogEvents>, clock?: FileClock): SegmentLog
}

function createLogDirectory(): LogDirectory & Disposable {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-'))
  const modes = prepareDirectory(directory, false, 's')
  const clock = fakeClock()
  const logs: SegmentLog[] = []
  return {
    directory,
    clock,
    open: (instance, events = {}, logClock = clock) => {
      const log = new SegmentLog(directory, modes, instance, logClock, { ...NO_EVENTS, ...events })
      logs.push(log)
      return log
    },
    [Symbol.dispose]: () => {
      for (const log of logs) log.close()
      rmSync(directory, { recursive: true })
    },
  }
}

const acquireOp = (
  name: string,
  ownerToken: string,
  overrides: Partial<LockRequest> = {},
): LogOp => ({
  op: 'acquire',
  request: {
    name,
    ownerToken,
    weight: 1,
    capacity: 1,
    ttlMs: 10_000,
    waiterTtlMs: 5000,
    blocking: true,
    ...overrides,
  },
})
const listSegments = (directory: string): number[] =>
  readdirSync(directory)
    .flatMap((name) => /^log\.(\d+)$/.exec(name)?.[1] ?? [])
    .map(Number)
    .sort((a, b) => a - b)
const toPlainState = (replica: Replica): unknown => JSON.parse(JSON.stringify(replica.dump()))
const getState = (log: SegmentLog): unknown => toPlainState(log.replica)

test('a line after a seal is ignored, and is written again in the next segment', () => {
  using store = createLogDirectory()
  const first = store.open('one')
  const second = store.open('two')
  first.commit([acquireOp('a', '1')])
  second.commit([{ op: 'seal' }])
  // `first` has not read the seal yet, so its line comes after the seal.
  const [result] = first.commit([acquireOp('a', '2')])
  expect(result).toMatchObject({ status: 'waiting', ahead: 1 })
  expect(readFileSync(join(store.directory, 'log.1'), 'utf8')).toContain('"ownerToken":"2"')
  second.catchUp()
  expect(getState(second)).toEqual(getState(first))
  expect(second.replica.table.getQueue('a')?.entries.map(({ ownerToken }) => ownerToken)).toEqual([
    '1',
    '2',
  ])
  expect(listSegments(store.directory)).toEqual([1, 2])
})

test('if two processes create the same segment, one wins, and both continue in it', () => {
  using store = createLogDirectory()
  const first = store.open('one')
  const second = store.open('two')
  first.commit([acquireOp('a', '1')])
  second.catchUp()
  appendFileSync(
    join(store.directory, 'log.1'),
    encodeLine({ instance: 'x', now: store.clock.now(), ops: [{ op: 'seal' }] }),
  )
  first.catchUp()
  second.catchUp()
  expect(listSegments(store.directory)).toEqual([1, 2])
  expect(second.commit([acquireOp('a', '2')])).toMatchObject([{ status: 'waiting' }])
  first.catchUp()
  expect(getState(first)).toEqual(getState(second))
})

test('a process that is paused between listing and creating a segment does not fork the store', () => {
  using store = createLogDirectory()
  const skipped: string[] = []
  const late = store.open('late', { onSegmentsSkipped: () => skipped.push('late') })
  const others = store.open('others')
  const path = (number: number): string => join(store.directory, `log.${number}`)
  others.commit([acquireOp('a', '1')])
  others.commit([{ op: 'seal' }])
  // 1. `late` reads the seal of the first segment, finds no second one, and is paused. The test
  // does this by hand:
  const secondSegment = readFileSync(path(2))
  // 2. Others create the next segments, and delete the second one.
  for (let n = 2; n < 5; n += 1) {
    others.commit([acquireOp('a', `${n}`)])
    others.commit([{ op: 'seal' }])
  }
  expect(listSegments(store.directory)).toEqual([4, 5])
  // 3. `late` continues, and creates the second segment again.
  writeFileSync(join(store.directory, 'tmp.late.2'), secondSegment)
  linkSync(join(store.directory, 'tmp.late.2'), path(2))
  unlinkSync(join(store.directory, 'tmp.late.2'))
  expect(late.commit([acquireOp('a', '9')])).toMatchObject([{ status: 'waiting', ahead: 4 }])
  others.catchUp()
  expect(getState(late)).toEqual(getState(others))
  expect(skipped).toEqual(['late'])
  // The next rotation deletes the file.
  others.commit([{ op: 'seal' }])
  expect(listSegments(store.directory)).toEqual([5, 6])
})

test('a process that is paused between listing and opening a segment does not hold in a recreated one', () => {
  using store = createLogDirectory()
  const others = store.open('others')
  const path = (number: number): string => join(store.directory, `log.${number}`)
  others.commit([acquireOp('a', '1')])
  others.commit([{ op: 'release', ref: { name: 'a', ownerToken: '1' }, retainMs: 0 }])
  others.commit([{ op: 'seal' }])
  const secondSegment = readFileSync(path(2))
  // 1. The newcomer lists the directory, finds that the second segment is the newest, and is
  // paused.
  afterNextListing(() => {
    // 2. Others acquire, and rotate until the second segment is deleted.
    others.commit([acquireOp('a', '2')])
    for (let n = 2; n < 4; n += 1) others.commit([{ op: 'seal' }])
    expect(listSegments(store.directory)).toEqual([3, 4])
    // 3. A process that was paused before it created the second segment resumes, and creates it
    // again.
    writeFileSync(path(2), secondSegment)
  })
  // 4. The newcomer continues, and opens it.
  const newcomer = store.open('newcomer')
  expect(newcomer.commit([acquireOp('a', '3')])).toMatchObject([{ status: 'waiting', ahead: 1 }])
  expect(getState(newcomer)).toEqual((others.catchUp(), getState(others)))
})

test('a process whose store was removed creates no segment in the new store', () => {
  using store = createLogDirectory()
  const old = store.open('old')
  old.commit([acquireOp('a', 'old')])
  appendFileSync(
    join(store.directory, 'log.1'),
    encodeLine({ instance: 'x', now: store.clock.now(), ops: [{ op: 'seal' }] }),
  )
  unlinkSync(join(store.directory, 'log.1'))
  const fresh = store.open('fresh')
  expect(fresh.commit([acquireOp('a', 'fresh')])).toMatchObject([{ status: 'held' }])
  expect(
    old.commit([{ op: 'renew', ref: { name: 'a', ownerToken: 'old' }, ttlMs: 10_000 }]),
  ).toEqual([{ status: 'not-found' }])
  expect(listSegments(store.directory)).toEqual([1])
  expect(
    fresh.commit([{ op: 'renew', ref: { name: 'a', ownerToken: 'fresh' }, ttlMs: 10_000 }]),
  ).toMatchObject([{ status: 'held' }])
})

test('a process that has missed many segments catches up, and reports the skip', () => {
  using store = createLogDirectory()
  let skips = 0
  const sleeper = store.open('sleeper', { onSegmentsSkipped: () => (skips += 1) })
  const other = store.open('other')
  sleeper.commit([acquireOp('a', 'sleeper')])
  for (let n = 0; n < 50; n += 1) {
    other.commit([acquireOp('a', `${n}`), acquireOp(`b${n}`, `b${n}`)])
    other.commit([{ op: 'seal' }])
  }
  expect(
    sleeper.commit([{ op: 'renew', ref: { name: 'a', ownerToken: 'sleeper' }, ttlMs: 10_000 }]),
  ).toMatchObject([{ status: 'held' }])
  expect(skips).toBe(1)
  other.catchUp()
  expect(getState(sleeper)).toEqual(getState(other))
  expect(sleeper.replica.table.entryCount).toBe(101)
})

test.each([
  ['another time namespace', (clock: FakeClock) => clock.inTimeNamespace('two').identity],
  ['another boot id', () => ({ boot: 'of a container', namespace: 'one' })],
])('an acquire is not lost if %s takes over an idle store at the same moment', (_, getIdentity) => {
  // The foreign process reads its clock before each of its steps. In each round, the local one
  // acquires at one of them.
  for (let step = 1; step <= 6; step += 1) {
    using store = createLogDirectory()
    const local = store.open('local')
    local.commit([acquireOp('a', 'gone')])
    local.commit([{ op: 'release', ref: { name: 'a', ownerToken: 'gone' }, retainMs: 0 }])
    let steps = 0
    let localOutcome: unknown
    const now = () => {
      steps += 1
      if (steps === step) localOutcome = attempt(() => local.commit([acquireOp('a', 'local')])[0])
      return store.clock.now()
    }
    const foreignOutcome = attempt(() => {
      const log = store.open('stranger', {}, { now, identity: getIdentity(store.clock) })
      return log.commit([acquireOp('a', 'stranger', { blocking: false })])[0]
    })
    const outcomes = [localOutcome, foreignOutcome].map(
      (outcome) => (outcome as { status?: string; code?: string } | undefined) ?? {},
    )
    const holders = outcomes.filter(({ status }) => status === 'held')
    expect(
      holders.length,
      `step ${step}: ${JSON.stringify(outcomes.map(({ status, code }) => status ?? code))}`,
    ).toBe(1)
    const nonHolders = outcomes.filter(({ status }) => status !== 'held' && status !== undefined)
    expect(nonHolders.length).toBe(0)
  }
})

test('a segment is sealed when it has grown long, and not before', () => {
  using store = createLogDirectory()
  const log = store.open('one')
  const ref = { name: 'a', ownerToken: '1' }
  log.commit([acquireOp('a', '1')])
  for (let n = 0; n < 20_000 && listSegments(store.directory).at(-1) === 1; n += 1) {
    log.commit([{ op: 'renew', ref, ttlMs: 10_000 }])
    log.rotateIfNeeded()
  }
  expect(listSegments(store.directory)).toEqual([1, 2])
  expect(readFileSync(join(store.directory, 'log.1')).length).toBeGreaterThan(256 * 1024)
  expect(readFileSync(join(store.directory, 'log.1')).length).toBeLessThan(300 * 1024)
  // With a large state the next segments must be longer. Otherwise the log would consist mostly of states.
  const acquires: LogOp[] = Array.from({ length: 3000 }, (_, n) =>
    acquireOp(`name ${n}`, `id ${n}`),
  )
  log.commit(acquires)
  log.commit([{ op: 'seal' }])
  const size = readFileSync(join(store.directory, 'log.3')).length
  for (let n = 0; n < 3000; n += 1) {
    log.commit([{ op: 'renew', ref, ttlMs: 10_000 }])
    log.rotateIfNeeded()
  }
  expect(listSegments(store.directory)).toEqual([2, 3])
  expect(size).toBeGreaterThan(256 * 1024)
})

test('a line larger than any buffer is read whole', () => {
  using store = createLogDirectory()
  const first = store.open('one')
  const second = store.open('two')
  const metadata = 'x'.repeat(300_000)
  first.commit([acquireOp('a', '1', { metadata })])
  second.commit([acquireOp('a', '2')])
  first.catchUp()
  expect(getState(first)).toEqual(getState(second))
  expect(second.replica.table.getEntry('1')?.metadata).toBe(metadata)
})

test('fencing tokens are reserved on disk before they are used', () => {
  using store = createLogDirectory()
  const log = store.open('one')
  for (let n = 0; n < 20; n += 1) {
    const [result] = log.commit([acquireOp('a', `${n}`)])
    const { fencingToken } = result as HeldResult
    log.reserveTokens(fencingToken)
    const reserved = readdirSync(store.directory).flatMap(
      (name) => /^fencing-token\.(\d+)$/.exec(name)?.[1] ?? [],
    )
    expect(reserved).toHaveLength(1)
    expect(Number(reserved[0])).toBeGreaterThanOrEqual(fencingToken)
    store.clock.advance(600_000)
  }
})

test('sealing a segment that another process has just sealed leaves the next one alone', () => {
  using store = createLogDirectory()
  const [first, other] = [store.open('one'), store.open('other')]
  while (statSync(join(store.directory, 'log.1')).size < 300_000)
    first.commit([acquireOp('a', 'x'.repeat(500))])
  other.catchUp()
  first.rotateIfNeeded()
  other.rotateIfNeeded()
  expect(listSegments(store.directory)).toEqual([1, 2])
  first.commit([{ op: 'release', ref: { name: 'a', ownerToken: 'nobody' }, retainMs: 0 }])
  other.catchUp()
  expect(listSegments(store.directory)).toEqual([1, 2])
  expect(getState(first)).toEqual(getState(other))
})

/** Runs `work` right after the next listing of a directory, before the process makes its next system call. */
function afterNextListing(work: () => void): void {
  const { readdirSync } = fs
  const restore = (): void => {
    fs.readdirSync = readdirSync
    syncBuiltinESMExports()
  }
  const interceptListing = (
    ...args: Parameters<typeof readdirSync>
  ): ReturnType<typeof readdirSync> => {
    const names = readdirSync(...args)
    restore()
    work()
    return names
  }
  fs.readdirSync = interceptListing as typeof readdirSync
  syncBuiltinESMExports()
}

/** Returns the result, or the error that was thrown. */
function attempt(work: () => unknown): unknown {
  try {
    return work()
  } catch (error) {
    return error
  }
}

test('a process whose unfinished segment is swept by a faster one continues with the finished segment', () => {
  using store = createLogDirectory()
  const { linkSync: link } = fs
  fs.linkSync = (temporary, segment) => {
    // The faster process links the same segment, and sweeps with a clock that is ahead.
    link(temporary, segment)
    unlinkSync(temporary)
    link(temporary, segment)
  }
  syncBuiltinESMExports()
  try {
    expect(() => store.open('slower')).not.toThrow()
  } finally {
    fs.linkSync = link
    syncBuiltinESMExports()
  }
})
