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
import type { LockRequest, HeldResult } from '../../../src/contract.ts'
import { encodeLine } from '../../../src/backends/file/log-line.ts'
import type { LogOp } from '../../../src/backends/file/log-line.ts'
import type { FileClock } from '../../../src/backends/file/clock.ts'
import type { LogEvents } from '../../../src/backends/file/log.ts'
import { Log } from '../../../src/backends/file/log.ts'
import type { Replica } from '../../../src/backends/file/replica.ts'
import { prepareDirectory } from '../../../src/backends/file/directory.ts'
import type { FakeClock } from './helpers/fake-clock.ts'
import { fakeClock } from './helpers/fake-clock.ts'

const QUIET: LogEvents = { onLineApplied: () => {}, onSegmentsSkipped: () => {} }

interface Place {
  readonly directory: string
  readonly clock: FakeClock
  open(instance: string, events?: Partial<LogEvents>, clock?: FileClock): Log
}

function place(): Place & Disposable {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-'))
  const modes = prepareDirectory(directory, false, 's')
  const clock = fakeClock()
  const logs: Log[] = []
  return {
    directory,
    clock,
    open: (instance, events = {}, own = clock) => {
      const log = new Log(directory, modes, instance, own, { ...QUIET, ...events })
      logs.push(log)
      return log
    },
    [Symbol.dispose]: () => {
      for (const log of logs) log.close()
      rmSync(directory, { recursive: true })
    },
  }
}

const join_ = (name: string, id: string, wanted: Partial<LockRequest> = {}): LogOp => ({
  op: 'acquire',
  request: {
    name,
    ownerToken: id,
    weight: 1,
    capacity: 1,
    ttlMs: 10_000,
    waiterTtlMs: 5000,
    blocking: true,
    ...wanted,
  },
})
const segments = (directory: string): number[] =>
  readdirSync(directory)
    .flatMap((name) => /^log\.(\d+)$/.exec(name)?.[1] ?? [])
    .map(Number)
    .sort((a, b) => a - b)
const plain = (replica: Replica): unknown => JSON.parse(JSON.stringify(replica.dump()))
const stateOf = (log: Log): unknown => plain(log.replica)

test('what stands behind a seal is void, and is said again in the next segment', () => {
  using here = place()
  const one = here.open('one')
  const two = here.open('two')
  one.commit([join_('a', '1')])
  two.commit([{ op: 'seal' }])
  // `one` has not read the seal yet, so its line comes after the seal.
  const [standing] = one.commit([join_('a', '2')])
  expect(standing).toMatchObject({ status: 'waiting', ahead: 1 })
  expect(readFileSync(join(here.directory, 'log.1'), 'utf8')).toContain('"ownerToken":"2"')
  two.catchUp()
  expect(stateOf(two)).toEqual(stateOf(one))
  expect(two.replica.table.getQueue('a')?.entries.map(({ ownerToken }) => ownerToken)).toEqual([
    '1',
    '2',
  ])
  expect(segments(here.directory)).toEqual([1, 2])
})

test('of two that make the same segment one does, and both go on in it', () => {
  using here = place()
  const one = here.open('one')
  const two = here.open('two')
  one.commit([join_('a', '1')])
  two.catchUp()
  appendFileSync(
    join(here.directory, 'log.1'),
    encodeLine({ instance: 'x', now: here.clock.now(), ops: [{ op: 'seal' }] }),
  )
  one.catchUp()
  two.catchUp()
  expect(segments(here.directory)).toEqual([1, 2])
  expect(two.commit([join_('a', '2')])).toMatchObject([{ status: 'waiting' }])
  one.catchUp()
  expect(stateOf(one)).toEqual(stateOf(two))
})

test('who was stopped between its look and its making of a segment does not fork the store', () => {
  using here = place()
  const skipped: string[] = []
  const late = here.open('late', { onSegmentsSkipped: () => skipped.push('late') })
  const others = here.open('others')
  const path = (number: number): string => join(here.directory, `log.${number}`)
  others.commit([join_('a', '1')])
  others.commit([{ op: 'seal' }])
  // 1. `late` reads the seal of the first segment, looks, finds no second one, and is stopped. The test does this by hand:
  const second = readFileSync(path(2))
  // 2. Others create the next segments, and delete the second one.
  for (let n = 2; n < 5; n += 1) {
    others.commit([join_('a', `${n}`)])
    others.commit([{ op: 'seal' }])
  }
  expect(segments(here.directory)).toEqual([4, 5])
  // 3. `late` continues, and creates the second segment again.
  writeFileSync(join(here.directory, 'tmp.late.2'), second)
  linkSync(join(here.directory, 'tmp.late.2'), path(2))
  unlinkSync(join(here.directory, 'tmp.late.2'))
  expect(late.commit([join_('a', '9')])).toMatchObject([{ status: 'waiting', ahead: 4 }])
  others.catchUp()
  expect(stateOf(late)).toEqual(stateOf(others))
  expect(skipped).toEqual(['late'])
  // The next rotation deletes the file.
  others.commit([{ op: 'seal' }])
  expect(segments(here.directory)).toEqual([5, 6])
})

test('who was stopped between its look and its opening of a segment does not hold in one that was made again', () => {
  using here = place()
  const others = here.open('others')
  const path = (number: number): string => join(here.directory, `log.${number}`)
  others.commit([join_('a', '1')])
  others.commit([{ op: 'release', ref: { name: 'a', ownerToken: '1' }, retainMs: 0 }])
  others.commit([{ op: 'seal' }])
  const second = readFileSync(path(2))
  // 1. The newcomer lists the directory, finds that the second segment is the newest, and is stopped.
  afterNextListing(() => {
    // 2. Others hold, and go on until the second segment is deleted.
    others.commit([join_('a', '2')])
    for (let n = 2; n < 4; n += 1) others.commit([{ op: 'seal' }])
    expect(segments(here.directory)).toEqual([3, 4])
    // 3. A process that was stopped before it created the second segment continues, and creates it again.
    writeFileSync(path(2), second)
  })
  // 4. The newcomer continues, and opens it.
  const newcomer = here.open('newcomer')
  expect(newcomer.commit([join_('a', '3')])).toMatchObject([{ status: 'waiting', ahead: 1 }])
  expect(stateOf(newcomer)).toEqual((others.catchUp(), stateOf(others)))
})

test('who goes on from a store that was removed makes nothing in the fresh one', () => {
  using here = place()
  const old = here.open('old')
  old.commit([join_('a', 'old')])
  appendFileSync(
    join(here.directory, 'log.1'),
    encodeLine({ instance: 'x', now: here.clock.now(), ops: [{ op: 'seal' }] }),
  )
  unlinkSync(join(here.directory, 'log.1'))
  const fresh = here.open('fresh')
  expect(fresh.commit([join_('a', 'fresh')])).toMatchObject([{ status: 'held' }])
  expect(
    old.commit([{ op: 'renew', ref: { name: 'a', ownerToken: 'old' }, ttlMs: 10_000 }]),
  ).toEqual([{ status: 'not-found' }])
  expect(segments(here.directory)).toEqual([1])
  expect(
    fresh.commit([{ op: 'renew', ref: { name: 'a', ownerToken: 'fresh' }, ttlMs: 10_000 }]),
  ).toMatchObject([{ status: 'held' }])
})

test('who slept over many segments catches up, and knows that it has missed something', () => {
  using here = place()
  let skips = 0
  const sleeper = here.open('sleeper', { onSegmentsSkipped: () => (skips += 1) })
  const other = here.open('other')
  sleeper.commit([join_('a', 'sleeper')])
  for (let n = 0; n < 50; n += 1) {
    other.commit([join_('a', `${n}`), join_(`b${n}`, `b${n}`)])
    other.commit([{ op: 'seal' }])
  }
  expect(
    sleeper.commit([{ op: 'renew', ref: { name: 'a', ownerToken: 'sleeper' }, ttlMs: 10_000 }]),
  ).toMatchObject([{ status: 'held' }])
  expect(skips).toBe(1)
  other.catchUp()
  expect(stateOf(sleeper)).toEqual(stateOf(other))
  expect(sleeper.replica.table.entryCount).toBe(101)
})

test.each([
  ['another time namespace', (clock: FakeClock) => clock.elsewhere('two').identity],
  ['another boot id', () => ({ boot: 'of a container', namespace: 'one' })],
])('who joins just when %s takes over a store at rest is not forgotten', (_, identityOf) => {
  // The stranger reads its clock before each of its steps. In each round, another process joins at one of them.
  for (let step = 1; step <= 6; step += 1) {
    using here = place()
    const local = here.open('local')
    local.commit([join_('a', 'gone')])
    local.commit([{ op: 'release', ref: { name: 'a', ownerToken: 'gone' }, retainMs: 0 }])
    let steps = 0
    let joined: unknown
    const now = () => {
      steps += 1
      if (steps === step) joined = attempt(() => local.commit([join_('a', 'local')])[0])
      return here.clock.now()
    }
    const stranger = attempt(() => {
      const log = here.open('stranger', {}, { now, identity: identityOf(here.clock) })
      return log.commit([join_('a', 'stranger', { blocking: false })])[0]
    })
    const outcomes = [joined, stranger].map(
      (each) => (each as { status?: string; code?: string } | undefined) ?? {},
    )
    const holders = outcomes.filter(({ status }) => status === 'held')
    expect(
      holders.length,
      `step ${step}: ${JSON.stringify(outcomes.map(({ status, code }) => status ?? code))}`,
    ).toBe(1)
    const others = outcomes.filter(({ status }) => status !== 'held' && status !== undefined)
    expect(others.length).toBe(0)
  }
})

test('a segment is sealed when it has grown long, and not before', () => {
  using here = place()
  const log = here.open('one')
  const claim = { name: 'a', ownerToken: '1' }
  log.commit([join_('a', '1')])
  for (let n = 0; n < 20_000 && segments(here.directory).at(-1) === 1; n += 1) {
    log.commit([{ op: 'renew', ref: claim, ttlMs: 10_000 }])
    log.rotateIfNeeded()
  }
  expect(segments(here.directory)).toEqual([1, 2])
  expect(readFileSync(join(here.directory, 'log.1')).length).toBeGreaterThan(256 * 1024)
  expect(readFileSync(join(here.directory, 'log.1')).length).toBeLessThan(300 * 1024)
  // With a large state the next segments must be longer. Otherwise the log would consist mostly of states.
  const many: LogOp[] = Array.from({ length: 3000 }, (_, n) => join_(`name ${n}`, `id ${n}`))
  log.commit(many)
  log.commit([{ op: 'seal' }])
  const size = readFileSync(join(here.directory, 'log.3')).length
  for (let n = 0; n < 3000; n += 1) {
    log.commit([{ op: 'renew', ref: claim, ttlMs: 10_000 }])
    log.rotateIfNeeded()
  }
  expect(segments(here.directory)).toEqual([2, 3])
  expect(size).toBeGreaterThan(256 * 1024)
})

test('a line larger than any buffer is read whole', () => {
  using here = place()
  const one = here.open('one')
  const two = here.open('two')
  const info = 'x'.repeat(300_000)
  one.commit([join_('a', '1', { metadata: info })])
  two.commit([join_('a', '2')])
  one.catchUp()
  expect(stateOf(one)).toEqual(stateOf(two))
  expect(two.replica.table.getEntry('1')?.metadata).toBe(info)
})

test('fences are reserved on disk before one of them is used', () => {
  using here = place()
  const log = here.open('one')
  for (let n = 0; n < 20; n += 1) {
    const [standing] = log.commit([join_('a', `${n}`)])
    const { fencingToken } = standing as HeldResult
    log.reserveTokens(fencingToken)
    const reserved = readdirSync(here.directory).flatMap(
      (name) => /^fencing-token\.(\d+)$/.exec(name)?.[1] ?? [],
    )
    expect(reserved).toHaveLength(1)
    expect(Number(reserved[0])).toBeGreaterThanOrEqual(fencingToken)
    here.clock.advance(600_000)
  }
})

test('who seals a segment that another has just sealed leaves the next one alone', () => {
  using here = place()
  const [one, other] = [here.open('one'), here.open('other')]
  while (statSync(join(here.directory, 'log.1')).size < 300_000)
    one.commit([join_('a', 'x'.repeat(500))])
  other.catchUp()
  one.rotateIfNeeded()
  other.rotateIfNeeded()
  expect(segments(here.directory)).toEqual([1, 2])
  one.commit([{ op: 'release', ref: { name: 'a', ownerToken: 'nobody' }, retainMs: 0 }])
  other.catchUp()
  expect(segments(here.directory)).toEqual([1, 2])
  expect(stateOf(one)).toEqual(stateOf(other))
})

/** Runs `work` right after the next listing of a directory, before the process makes its next system call. */
function afterNextListing(work: () => void): void {
  const { readdirSync } = fs
  const restored = (): void => {
    fs.readdirSync = readdirSync
    syncBuiltinESMExports()
  }
  const looking = (...args: Parameters<typeof readdirSync>): ReturnType<typeof readdirSync> => {
    const found = readdirSync(...args)
    restored()
    work()
    return found
  }
  fs.readdirSync = looking as typeof readdirSync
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
  using here = place()
  const { linkSync: link } = fs
  fs.linkSync = (temporary, segment) => {
    // The faster process links the same segment, and sweeps with a clock that is ahead.
    link(temporary, segment)
    unlinkSync(temporary)
    link(temporary, segment)
  }
  syncBuiltinESMExports()
  try {
    expect(() => here.open('slower')).not.toThrow()
  } finally {
    fs.linkSync = link
    syncBuiltinESMExports()
  }
})
