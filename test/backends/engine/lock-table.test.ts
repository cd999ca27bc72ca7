import fc from 'fast-check'
import { expect, test } from 'vitest'
import type { LockRequest, RequestRef, WaitingResult } from '../../../src/contract.ts'
import { TOMBSTONE_TTL_MS, MAX_CAPACITY } from '../../../src/contract.ts'
import type {
  ClockReading,
  QueueEntry,
  TableState,
} from '../../../src/backends/engine/lock-table.ts'
import { LockTable } from '../../../src/backends/engine/lock-table.ts'
import { Model } from './model.ts'

const at = (monotonicMs: number, wallMs = 1_000_000 + monotonicMs): ClockReading => ({
  monotonicMs,
  wallMs,
})

const entry = (id: string, more: Partial<LockRequest> = {}): LockRequest => ({
  name: 'a',
  ownerToken: id,
  weight: MAX_CAPACITY,
  capacity: MAX_CAPACITY,
  ttlMs: 100,
  waiterTtlMs: 50,
  blocking: true,
  ...more,
})

type Verb =
  | { readonly op: 'acquire'; readonly request: LockRequest }
  | {
      readonly op: 'renew'
      readonly name: string
      readonly ownerToken: string
      readonly ttlMs: number
    }
  | {
      readonly op: 'release'
      readonly name: string
      readonly ownerToken: string
      readonly retainMs: number
      readonly tombstone: boolean
    }
  | { readonly op: 'forceRelease'; readonly name: string; readonly place: number }

type Step = Verb & { readonly passMs: number }

/**
 * An owner token belongs to one name. There are few tokens, and most entries live for a long time compared to the steps of time. Otherwise
 * hardly any command would find an entry.
 */
const claim = fc
  .tuple(fc.constantFrom('a', 'b'), fc.integer({ min: 1, max: 4 }))
  .map(([name, n]) => ({ name, ownerToken: `${name}${n}` }))
const ms = fc.constantFrom(0, 10, 30, 50, 100, 300)

const entries: fc.Arbitrary<LockRequest> = fc
  .record({
    claim,
    weight: fc.integer({ min: 1, max: 4 }),
    capacity: fc.constantFrom(4, 4, 4, 5),
    ttlMs: fc.constantFrom(40, 100, 400, 1000),
    waiterTtlMs: fc.constantFrom(20, 60, 300, 1000),
    claimTimeoutMs: fc.constantFrom(10, 20, 40, 200),
    blocking: fc.constantFrom(true, true, true, false),
    detachment: fc.constantFrom({}, {}, {}, { detached: true as const }),
  })
  .map(({ claim, detachment, ...rest }) => ({ ...rest, ...claim, ...detachment }))

const op: fc.Arbitrary<Verb> = fc.oneof(
  { weight: 4, arbitrary: entries.map((entry) => ({ op: 'acquire' as const, request: entry })) },
  {
    weight: 3,
    arbitrary: fc
      .tuple(claim, ms)
      .map(([claim, ttlMs]) => ({ op: 'renew' as const, ...claim, ttlMs })),
  },
  {
    weight: 2,
    arbitrary: fc
      .tuple(claim, ms, fc.constantFrom(false, false, false, false, true))
      .map(([claim, retainMs, tombstone]) => ({
        op: 'release' as const,
        ...claim,
        retainMs,
        tombstone,
      })),
  },
  {
    weight: 1,
    arbitrary: fc
      .tuple(claim, fc.nat(3))
      .map(([{ name }, place]) => ({ op: 'forceRelease' as const, name, place })),
  },
)

/** Mostly no time passes. Otherwise waiters would end before anything can happen to them. */
const pass = fc.constantFrom(
  0,
  0,
  0,
  0,
  0,
  0,
  0,
  0,
  0,
  0,
  10,
  10,
  30,
  30,
  50,
  50,
  100,
  100,
  300,
  TOMBSTONE_TTL_MS,
)

const step: fc.Arbitrary<Step> = fc.tuple(op, pass).map(([each, passMs]) => ({ ...each, passMs }))

/** Without these settings, hardly any list would be longer than ten. */
const steps = fc.array(step, { minLength: 1, maxLength: 60, size: 'max' })

/** Carry out one command. @param fence the one that an `evict` names */
function apply(
  queue: LockTable | Model,
  each: Verb,
  now: ClockReading,
  fencingToken: number,
): unknown {
  switch (each.op) {
    case 'acquire':
      return queue.acquire(each.request, now)
    case 'renew':
      return queue.renew(each, each.ttlMs, now)
    case 'release':
      return queue.release(each, now, each.retainMs, each.tombstone)
    case 'forceRelease':
      return queue.forceRelease(each.name, fencingToken, now)
  }
}

/** The fence of the entry at the place that an `evict` names, or 0. */
function fencingTokenFor(each: Verb, table: LockTable): number {
  return (
    (each.op === 'forceRelease' && table.getQueue(each.name)?.entries[each.place]?.fencingToken) ||
    0
  )
}

function fencingTokensOf(entries: readonly QueueEntry[]): number[] {
  return entries.map(({ fencingToken }) => fencingToken)
}

/** The fence of the entry right before this one, or 0. */
function neighbourOf(
  { holders, waiters }: ReturnType<Model['standing']>,
  fencingToken: number,
): number {
  return [...holders, ...waiters].findLast((other) => other < fencingToken) ?? 0
}

/** Run steps on a table, and check it after each. */
function run(
  all: readonly Step[],
  look: (
    table: LockTable,
    now: ClockReading,
    answer: unknown,
    each: Step,
    fencingToken: number,
  ) => void,
): LockTable {
  const table = new LockTable()
  let nowMs = 1000
  for (const each of all) {
    nowMs += each.passMs
    const now = at(nowMs)
    const fencingToken = fencingTokenFor(each, table)
    look(table, now, apply(table, each, now, fencingToken), each, fencingToken)
  }
  return table
}

test('the table answers and stands as the plain model does, whatever is asked in whatever order', () => {
  fc.assert(
    fc.property(steps, (all) => {
      const model = new Model()
      run(all, (table, now, answer, each, fencingToken) => {
        expect(answer).toEqual(apply(model, each, now, fencingToken))
        expect(table.list([''], now)).toEqual(model.view('', now))
        // The table also prunes the abandoned queues of other names, which starts their tombstones.
        for (const name of ['a', 'b'])
          if (!table.getQueue(name)) model.release({ name, ownerToken: 'unknown' }, now)
      })
    }),
    { numRuns: 500 },
  )
})

test('what is told is what has changed, as the plain model sees it', () => {
  fc.assert(
    fc.property(steps, (all) => {
      const model = new Model()
      run(all, (table, now, answer, each, fencingToken) => {
        const before = ['a', 'b'].map((name) => model.standing(name))
        const claimed = 'ownerToken' in each ? model.fencingTokenOf(each) : undefined
        const done = apply(model, each, now, fencingToken) === true
        // A new name makes the table look at others. The model looks when somebody asks.
        for (const name of ['a', 'b'])
          if (!table.getQueue(name)) model.renew({ name, ownerToken: 'nobody' }, 0, now)
        for (const [index, name] of ['a', 'b'].entries()) {
          const was = before[index]!
          const is = model.standing(name)
          const told = (entries: readonly QueueEntry[]): number[] =>
            fencingTokensOf(entries.filter((place) => place.name === name))
          const holds = done && is.holders.some((fencingToken) => fencingToken === claimed)
          const nobodys = [...model.view(name, now)].flatMap(({ holders }) =>
            holders.filter(({ retained }) => retained),
          )
          const left = new Set(nobodys.map(({ fencingToken }) => fencingToken))
          const come = is.holders.filter(
            (fencingToken) => !was.holders.includes(fencingToken) && !left.has(fencingToken),
          )
          expect(told(table.newlyGrantedEntries)).toEqual(come)
          const stood = is.waiters.filter((fencingToken) => was.waiters.includes(fencingToken))
          const moved = stood.filter(
            (fencingToken) => neighbourOf(was, fencingToken) !== neighbourOf(is, fencingToken),
          )
          expect(told(table.waitersWithNewPredecessor)).toEqual(expect.arrayContaining(moved))
          const gone = [...was.holders, ...was.waiters].filter(
            (fencingToken) => ![...is.holders, ...is.waiters].includes(fencingToken),
          )
          const woken = told(table.entriesToWake)
          const isDetachedGrant =
            (answer as { status?: string }).status === 'held' &&
            model.isDetached({
              ...(each.op === 'acquire' ? each.request : (each as RequestRef)),
              name,
            })
          if (each.op === 'forceRelease') expect(gone).toEqual(expect.arrayContaining(woken))
          else
            expect(woken).toEqual(
              (each.op === 'release' && holds) || isDetachedGrant ? is.waiters.slice(0, 1) : [],
            )
        }
        for (const list of [
          table.newlyGrantedEntries,
          table.waitersWithNewPredecessor,
          table.entriesToWake,
        ])
          list.length = 0
      })
    }),
    { numRuns: 500 },
  )
})

test('a table that was dumped and loaded goes on like the one it came from', () => {
  fc.assert(
    fc.property(steps, steps, (before, after) => {
      let nowMs = 0
      const table = run(before, (_, { monotonicMs }) => (nowMs = monotonicMs))
      const copy = LockTable.load(JSON.parse(JSON.stringify(table.dump())) as TableState)
      expect(copy.dump()).toEqual(table.dump())
      expect(copy.entryCount).toBe(table.entryCount)
      for (const each of after) {
        nowMs += each.passMs
        const fencingToken = fencingTokenFor(each, table)
        const answers = [table, copy].map((one) => apply(one, each, at(nowMs), fencingToken))
        expect(answers[1]).toEqual(answers[0])
        expect(copy.list([''], at(nowMs))).toEqual(table.list([''], at(nowMs)))
      }
    }),
  )
})

test('a dead holder expires although two readings of the server clock alternate', () => {
  const table = new LockTable()
  const read = (ms: number, aheadMs: number): ClockReading => ({
    ...at(ms + aheadMs),
    // As in a compare-and-swap store, the clock is not read atomically with the queue.
    lagMs: 0,
    // The client that reads the earlier time has a clock that is ahead.
    clientWallMs: 1_000_000 + ms + (aheadMs === 0 && ms > 0 ? 200 : 0),
  })
  table.acquire(entry('dead'), read(0, 0))
  for (let ms = 50; ms <= 1000; ms += 10) table.pruneAll(read(ms, ms % 20 === 0 ? 0 : 80))
  expect(table.entryCount).toBe(0)
})

test('a fence is the wall clock in microseconds, or one more than the last where that has not moved on', () => {
  const table = new LockTable()
  expect(table.acquire(entry('1'), at(0, 5))).toMatchObject({ fencingToken: 5000 })
  expect(table.acquire(entry('2'), at(0, 5))).toMatchObject({ fencingToken: 5001 })
  expect(table.acquire(entry('3'), at(0, 1))).toMatchObject({ fencingToken: 5002 })
  expect(table.acquire(entry('4'), at(0, 6))).toMatchObject({ fencingToken: 6000 })
})

test('an owner token that is queued again while its old entry is retained keeps the new entry', () => {
  const table = new LockTable()
  table.acquire(entry('1'), at(0))
  table.release(entry('1'), at(0), 150)
  const again = table.acquire(entry('1'), at(120))
  expect(again).toMatchObject({ status: 'waiting', ahead: 1 })
  expect(table.renew(entry('1'), 100, at(155))).toMatchObject({
    status: 'held',
    fencingToken: (again as WaitingResult).fencingToken,
  })
  expect(table.release(entry('1'), at(155))).toBe(true)
})

test('a retained entry is counted, even if its owner token has had another entry since', () => {
  const table = new LockTable()
  table.acquire(entry('x'), at(0))
  table.release({ name: 'a', ownerToken: 'x' }, at(0), 300)
  table.acquire(entry('x'), at(0))
  table.pruneAll(at(200))
  expect(table.entryCount).toBe(1)
  expect(LockTable.load(JSON.parse(JSON.stringify(table.dump())) as TableState).entryCount).toBe(1)
})

test('removeOwner removes all entries of the owner except retained ones', () => {
  const table = new LockTable()
  table.acquire(entry('1'), at(0), 'dead')
  table.acquire(entry('2'), at(0), 'dead')
  table.acquire(entry('3'), at(0), 'alive')
  table.acquire(entry('4', { name: 'b' }), at(0), 'dead')
  table.release(entry('4', { name: 'b' }), at(0), 500)
  table.removeOwner('dead', at(10))
  expect(table.getQueue('a')?.entries.map(({ ownerToken }) => ownerToken)).toEqual(['3'])
  expect(table.getEntry('3')).toMatchObject({ heldAt: 10 })
  expect(table.getEntry('4')?.retained).toBe(true)
  expect(table.getEntry('4')?.expiresAt).toBe(500)
  table.pruneAll(at(500))
  expect(table.entryCount).toBe(0)
})

test('removeOwner keeps a detached holder only if a result has reported its grant', () => {
  const table = new LockTable()
  const acquire = (name: string): unknown =>
    table.acquire(entry(name, { name, detached: true }), at(0), 'dead')
  const promoted = ['unreported', 'renewed', 'repeated']
  for (const name of [...promoted, 'waiting']) table.acquire(entry(`${name}0`, { name }), at(0))
  for (const name of [...promoted, 'waiting', 'immediate']) acquire(name)
  for (const name of promoted) table.release({ name, ownerToken: `${name}0` }, at(0))
  table.renew({ name: 'renewed', ownerToken: 'renewed' }, 100, at(0))
  expect(acquire('repeated')).toMatchObject({ status: 'held', ttlMs: 100 })
  table.removeOwner('dead', at(10))
  const kept = [...promoted, 'waiting', 'immediate'].filter((name) => table.getEntry(name))
  expect(kept).toEqual(['renewed', 'repeated', 'immediate'])
})

test('processes that the dead have started keep a lock for the rest of its lease, or for orphanGraceMs if that is less', () => {
  for (const [more, isHeldUntil] of [
    [{}, 100],
    [{ orphanGraceMs: 30 }, 40],
    [{ orphanGraceMs: 100 }, 100],
  ] as const) {
    const table = new LockTable()
    table.acquire(entry('1', more), at(0), 'dead')
    table.setHasChildren('dead', true)
    table.removeOwner('dead', at(10))
    expect(table.acquire(entry('2', { blocking: false }), at(isHeldUntil - 1))).toMatchObject({
      status: 'rejected',
    })
    expect(table.acquire(entry('2', { blocking: false }), at(isHeldUntil))).toMatchObject({
      status: 'held',
    })
  }
})

test('a retained entry ends by the clock that is ahead: after a sleep of the machine by the date, after a wrong date by the other', () => {
  for (const over of [at(10, 1_000_300), at(300, 0)]) {
    const table = new LockTable()
    table.acquire(entry('1'), at(0))
    table.acquire(entry('2', { waiterTtlMs: 1000 }), at(0))
    table.release(entry('1'), at(0), 300)
    expect(table.inspect('a', at(9, 1_000_299))?.holders).toMatchObject([
      { retained: true, remainingMs: 1 },
    ])
    expect(table.renew(entry('2'), 1000, at(9, 1_000_299))).toMatchObject({
      status: 'waiting',
      retryAfterMs: 1,
    })
    expect(LockTable.load(table.dump()).renew(entry('2'), 1000, over)).toMatchObject({
      status: 'held',
    })
    expect(table.inspect('a', over)?.holders).toMatchObject([{ retained: false }])
    expect(table.renew(entry('2'), 1000, over)).toMatchObject({ status: 'held' })
  }
})

test('the date ends no lease, because two could hold then', () => {
  const table = new LockTable()
  table.acquire(entry('1'), at(0))
  expect(table.acquire(entry('2', { blocking: false }), at(99, 1e12))).toMatchObject({
    status: 'rejected',
  })
  expect(table.acquire(entry('2', { blocking: false }), at(100))).toMatchObject({ status: 'held' })
})

test('the fields of a later version stay: those of an entry, and those of the state', () => {
  const table = LockTable.load({ ...new LockTable().dump(), season: 'spring' } as TableState)
  table.acquire({ ...entry('1'), colour: 'red' } as LockRequest, at(0))
  const entries = [expect.objectContaining({ ownerToken: '1', colour: 'red' })]
  expect(LockTable.load(table.dump()).dump()).toMatchObject({
    season: 'spring',
    queues: [{ entries }],
  })
})

test('names for which nobody asks again go as fast as new ones come', () => {
  const table = new LockTable()
  for (let n = 0; n < 3000; n += 1) {
    const [lingers, dies] = [
      entry(`${n}`, { name: `lingers ${n}` }),
      entry(`-${n}`, { name: `dies ${n}` }),
    ]
    table.acquire(lingers, at(n))
    table.release(lingers, at(n), 50)
    table.acquire(dies, at(n))
  }
  // Each name is needed for 100 ms at most.
  expect(table.entryCount).toBeLessThan(1000)
  expect(table.renew(entry('-2999', { name: 'dies 2999' }), 100, at(3000))).toMatchObject({
    status: 'held',
  })
})

test('replicas that look at other names agree, also when the date is set back', () => {
  const table = new LockTable()
  for (const name of ['a', 'b', 'c']) {
    table.acquire(entry(name, { name }), at(0))
    table.release(entry(name, { name }), at(0), 300)
  }
  // The copy begins its round anew.
  table.acquire(entry('d', { name: 'd' }), at(0))
  const copy = LockTable.load(table.dump())
  for (const replica of [table, copy]) replica.acquire(entry('e', { name: 'e' }), at(1, 2_000_000))
  for (const name of ['a', 'b', 'c'])
    expect(table.acquire(entry('f', { name, blocking: false }), at(2))).toEqual(
      copy.acquire(entry('f', { name, blocking: false }), at(2)),
    )
})

test('a tombstone is removed once its acquire can no longer arrive', () => {
  const table = new LockTable()
  table.release(entry('1'), at(0), 0, true)
  table.pruneAll(at(TOMBSTONE_TTL_MS - 1))
  expect(table.dump().tombstones).toHaveLength(1)
  table.pruneAll(at(TOMBSTONE_TTL_MS))
  expect(table.dump().tombstones).toEqual([])
})

test('expired tombstones do not accumulate in a table that is never pruned', () => {
  const table = new LockTable()
  for (let index = 0; index < 1000; index += 1)
    table.release(entry(`${index}`), at((index * TOMBSTONE_TTL_MS) / 10), 0, true)
  expect(table.dump().tombstones.length).toBeLessThanOrEqual(20)
})

test('a repeated setHasChildren marks the locks that were granted since the previous one', () => {
  const table = new LockTable()
  table.acquire(entry('other'), at(0), 'other')
  table.acquire(entry('promoted'), at(0), 'parent')
  table.setHasChildren('parent', true)
  expect(table.getEntry('promoted')?.hasChildren).toBe(false)
  table.release(entry('other'), at(0))
  table.acquire(entry('new', { name: 'b' }), at(0), 'parent')
  const readFlags = (): unknown[] =>
    ['promoted', 'new'].map((ownerToken) => table.getEntry(ownerToken)?.hasChildren)
  for (const hasChildren of [true, false, true]) {
    table.setHasChildren('parent', hasChildren)
    expect(readFlags()).toEqual([hasChildren, hasChildren])
  }
})
