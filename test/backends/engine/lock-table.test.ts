import fc from 'fast-check'
import { expect, test } from 'vitest'
import type { Entry, Waiting } from '../../../src/contract.ts'
import { LATE_MS, FULL_CAPACITY } from '../../../src/contract.ts'
import type { Moment, Place, TableState } from '../../../src/backends/engine/lock-table.ts'
import { Table } from '../../../src/backends/engine/lock-table.ts'
import { Model } from './model.ts'

const at = (monotonicMs: number, wallMs = 1_000_000 + monotonicMs): Moment => ({ monotonicMs, wallMs })

const entry = (id: string, more: Partial<Entry> = {}): Entry => ({
  name: 'a',
  id,
  weight: FULL_CAPACITY,
  capacity: FULL_CAPACITY,
  ttlMs: 100,
  waitTtlMs: 50,
  wait: true,
  ...more,
})

type Verb =
  | { readonly verb: 'join'; readonly entry: Entry }
  | { readonly verb: 'renew'; readonly name: string; readonly id: string; readonly ttlMs: number }
  | {
      readonly verb: 'leave'
      readonly name: string
      readonly id: string
      readonly lingerMs: number
      readonly forGood: boolean
    }
  | { readonly verb: 'evict'; readonly name: string; readonly place: number }

type Step = Verb & { readonly passMs: number }

/**
 * An owner token belongs to one name. There are few tokens, and most entries live for a long time compared to the steps of time. Otherwise
 * hardly any command would find an entry.
 */
const claim = fc
  .tuple(fc.constantFrom('a', 'b'), fc.integer({ min: 1, max: 4 }))
  .map(([name, n]) => ({ name, id: `${name}${n}` }))
const ms = fc.constantFrom(0, 10, 30, 50, 100, 300)

const entries: fc.Arbitrary<Entry> = fc
  .record({
    claim,
    weight: fc.integer({ min: 1, max: 4 }),
    capacity: fc.constantFrom(4, 4, 4, 5),
    ttlMs: fc.constantFrom(40, 100, 400, 1000),
    waitTtlMs: fc.constantFrom(20, 60, 300, 1000),
    turnMs: fc.constantFrom(10, 20, 40, 200),
    wait: fc.constantFrom(true, true, true, false),
  })
  .map(({ claim, ...rest }) => ({ ...rest, ...claim }))

const verb: fc.Arbitrary<Verb> = fc.oneof(
  { weight: 4, arbitrary: entries.map((entry) => ({ verb: 'join' as const, entry })) },
  { weight: 3, arbitrary: fc.tuple(claim, ms).map(([claim, ttlMs]) => ({ verb: 'renew' as const, ...claim, ttlMs })) },
  {
    weight: 2,
    arbitrary: fc
      .tuple(claim, ms, fc.constantFrom(false, false, false, false, true))
      .map(([claim, lingerMs, forGood]) => ({ verb: 'leave' as const, ...claim, lingerMs, forGood })),
  },
  {
    weight: 1,
    arbitrary: fc.tuple(claim, fc.nat(3)).map(([{ name }, place]) => ({ verb: 'evict' as const, name, place })),
  },
)

/** Mostly no time passes. Otherwise waiters would end before anything can happen to them. */
const pass = fc.constantFrom(0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 10, 10, 30, 30, 50, 50, 100, 100, 300, LATE_MS)

const step: fc.Arbitrary<Step> = fc.tuple(verb, pass).map(([each, passMs]) => ({ ...each, passMs }))

/** Without these settings, hardly any list would be longer than ten. */
const steps = fc.array(step, { minLength: 1, maxLength: 60, size: 'max' })

/** Carry out one command. @param fence the one that an `evict` names */
function apply(queue: Table | Model, each: Verb, now: Moment, fence: number): unknown {
  switch (each.verb) {
    case 'join':
      return queue.join(each.entry, now)
    case 'renew':
      return queue.renew(each, each.ttlMs, now)
    case 'leave':
      return queue.leave(each, now, each.lingerMs, each.forGood)
    case 'evict':
      return queue.evict(each.name, fence, now)
  }
}

/** The fence of the entry at the place that an `evict` names, or 0. */
function fenceFor(each: Verb, table: Table): number {
  return (each.verb === 'evict' && table.queue(each.name)?.places[each.place]?.fence) || 0
}

function fencesOf(places: readonly Place[]): number[] {
  return places.map(({ fence }) => fence)
}

/** The fence of the entry right before this one, or 0. */
function neighbourOf({ holders, waiters }: ReturnType<Model['standing']>, fence: number): number {
  return [...holders, ...waiters].findLast((other) => other < fence) ?? 0
}

/** Run steps on a table, and check it after each. */
function run(
  all: readonly Step[],
  look: (table: Table, now: Moment, answer: unknown, each: Step, fence: number) => void,
): Table {
  const table = new Table()
  let nowMs = 1000
  for (const each of all) {
    nowMs += each.passMs
    const now = at(nowMs)
    const fence = fenceFor(each, table)
    look(table, now, apply(table, each, now, fence), each, fence)
  }
  return table
}

test('the table answers and stands as the plain model does, whatever is asked in whatever order', () => {
  fc.assert(
    fc.property(steps, (all) => {
      const model = new Model()
      run(all, (table, now, answer, each, fence) => {
        expect(answer).toEqual(apply(model, each, now, fence))
        expect(table.view([''], now)).toEqual(model.view('', now))
      })
    }),
    { numRuns: 500 },
  )
})

test('what is told is what has changed, as the plain model sees it', () => {
  fc.assert(
    fc.property(steps, (all) => {
      const model = new Model()
      run(all, (table, now, _, each, fence) => {
        const before = ['a', 'b'].map((name) => model.standing(name))
        const claimed = 'id' in each ? model.fenceOf(each) : undefined
        const done = apply(model, each, now, fence) === true
        // A new name makes the table look at others. The model looks when somebody asks.
        for (const name of ['a', 'b']) if (!table.queue(name)) model.renew({ name, id: 'nobody' }, 0, now)
        for (const [index, name] of ['a', 'b'].entries()) {
          const was = before[index]!
          const is = model.standing(name)
          const told = (places: readonly Place[]): number[] => fencesOf(places.filter((place) => place.name === name))
          const holds = done && is.holders.some((fence) => fence === claimed)
          const nobodys = [...model.view(name, now)].flatMap(({ holders }) =>
            holders.filter(({ lingering }) => lingering),
          )
          const left = new Set(nobodys.map(({ fence }) => fence))
          const come = is.holders.filter((fence) => !was.holders.includes(fence) && !left.has(fence))
          expect(told(table.granted)).toEqual(come)
          const stood = is.waiters.filter((fence) => was.waiters.includes(fence))
          const moved = stood.filter((fence) => neighbourOf(was, fence) !== neighbourOf(is, fence))
          expect(told(table.shifted)).toEqual(expect.arrayContaining(moved))
          const gone = [...was.holders, ...was.waiters].filter(
            (fence) => ![...is.holders, ...is.waiters].includes(fence),
          )
          if (each.verb === 'evict') expect(gone).toEqual(expect.arrayContaining(told(table.sooner)))
          else expect(told(table.sooner)).toEqual(each.verb === 'leave' && holds ? is.waiters.slice(0, 1) : [])
        }
        for (const list of [table.granted, table.shifted, table.sooner]) list.length = 0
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
      const copy = Table.load(JSON.parse(JSON.stringify(table.dump())) as TableState)
      expect(copy.dump()).toEqual(table.dump())
      expect(copy.placeCount).toBe(table.placeCount)
      for (const each of after) {
        nowMs += each.passMs
        const fence = fenceFor(each, table)
        const answers = [table, copy].map((one) => apply(one, each, at(nowMs), fence))
        expect(answers[1]).toEqual(answers[0])
        expect(copy.view([''], at(nowMs))).toEqual(table.view([''], at(nowMs)))
      }
    }),
  )
})

test('a fence is the wall clock in microseconds, or one more than the last where that has not moved on', () => {
  const table = new Table()
  expect(table.join(entry('1'), at(0, 5))).toMatchObject({ fence: 5000 })
  expect(table.join(entry('2'), at(0, 5))).toMatchObject({ fence: 5001 })
  expect(table.join(entry('3'), at(0, 1))).toMatchObject({ fence: 5002 })
  expect(table.join(entry('4'), at(0, 6))).toMatchObject({ fence: 6000 })
})

test('an id that joins again while its old place lingers keeps the new one', () => {
  const table = new Table()
  table.join(entry('1'), at(0))
  table.leave(entry('1'), at(0), 150)
  const again = table.join(entry('1'), at(120))
  expect(again).toMatchObject({ state: 'waiting', ahead: 1 })
  expect(table.renew(entry('1'), 100, at(155))).toMatchObject({ state: 'held', fence: (again as Waiting).fence })
  expect(table.leave(entry('1'), at(155))).toBe(true)
})

test('an old place that lingers is counted, also when its id had another one since', () => {
  const table = new Table()
  table.join(entry('x'), at(0))
  table.leave({ name: 'a', id: 'x' }, at(0), 300)
  table.join(entry('x'), at(0))
  table.pruneAll(at(200))
  expect(table.placeCount).toBe(1)
  expect(Table.load(JSON.parse(JSON.stringify(table.dump())) as TableState).placeCount).toBe(1)
})

test('the dead are buried with all they had, but for what lingers', () => {
  const table = new Table()
  table.join(entry('1'), at(0), 'dead')
  table.join(entry('2'), at(0), 'dead')
  table.join(entry('3'), at(0), 'alive')
  table.join(entry('4', { name: 'b' }), at(0), 'dead')
  table.leave(entry('4', { name: 'b' }), at(0), 500)
  table.bury('dead', at(10))
  expect(table.queue('a')?.places.map(({ id }) => id)).toEqual(['3'])
  expect(table.place('3')).toMatchObject({ heldAt: 10 })
  expect(table.place('4')).toMatchObject({ lingering: true, until: 500 })
  table.pruneAll(at(500))
  expect(table.placeCount).toBe(0)
})

test('processes that the dead have started keep a lock for the rest of its lease, or for orphanMs if that is less', () => {
  for (const [more, isHeldUntil] of [
    [{}, 100],
    [{ orphanMs: 30 }, 40],
    [{ orphanMs: 100 }, 100],
  ] as const) {
    const table = new Table()
    table.join(entry('1', more), at(0), 'dead')
    table.setHelpers('dead', true)
    table.bury('dead', at(10))
    expect(table.join(entry('2', { wait: false }), at(isHeldUntil - 1))).toMatchObject({ state: 'refused' })
    expect(table.join(entry('2', { wait: false }), at(isHeldUntil))).toMatchObject({ state: 'held' })
  }
})

test('a lingering place ends by the clock that is ahead: after a sleep of the machine by the date, after a wrong date by the other', () => {
  for (const over of [at(10, 1_000_300), at(300, 0)]) {
    const table = new Table()
    table.join(entry('1'), at(0))
    table.join(entry('2', { waitTtlMs: 1000 }), at(0))
    table.leave(entry('1'), at(0), 300)
    expect(table.look('a', at(9, 1_000_299))?.holders).toMatchObject([{ lingering: true, ttlMs: 1 }])
    expect(table.renew(entry('2'), 1000, at(9, 1_000_299))).toMatchObject({ state: 'waiting', retryAfterMs: 1 })
    expect(Table.load(table.dump()).renew(entry('2'), 1000, over)).toMatchObject({ state: 'held' })
    expect(table.look('a', over)?.holders).toMatchObject([{ lingering: false }])
    expect(table.renew(entry('2'), 1000, over)).toMatchObject({ state: 'held' })
  }
})

test('the date ends no lease, because two could hold then', () => {
  const table = new Table()
  table.join(entry('1'), at(0))
  expect(table.join(entry('2', { wait: false }), at(99, 1e12))).toMatchObject({ state: 'refused' })
  expect(table.join(entry('2', { wait: false }), at(100))).toMatchObject({ state: 'held' })
})

test('the fields of a later version stay: those of an entry, and those of the state', () => {
  const table = Table.load({ ...new Table().dump(), season: 'spring' } as TableState)
  table.join({ ...entry('1'), colour: 'red' } as Entry, at(0))
  const places = [expect.objectContaining({ id: '1', colour: 'red' })]
  expect(Table.load(table.dump()).dump()).toMatchObject({ season: 'spring', queues: [{ places }] })
})

test('names for which nobody asks again go as fast as new ones come', () => {
  const table = new Table()
  for (let n = 0; n < 3000; n += 1) {
    const [lingers, dies] = [entry(`${n}`, { name: `lingers ${n}` }), entry(`-${n}`, { name: `dies ${n}` })]
    table.join(lingers, at(n))
    table.leave(lingers, at(n), 50)
    table.join(dies, at(n))
  }
  // Each name is needed for 100 ms at most.
  expect(table.placeCount).toBeLessThan(1000)
  expect(table.renew(entry('-2999', { name: 'dies 2999' }), 100, at(3000))).toMatchObject({ state: 'held' })
})

test('replicas that look at other names agree, also when the date is set back', () => {
  const table = new Table()
  for (const name of ['a', 'b', 'c']) {
    table.join(entry(name, { name }), at(0))
    table.leave(entry(name, { name }), at(0), 300)
  }
  // The copy begins its round anew.
  table.join(entry('d', { name: 'd' }), at(0))
  const copy = Table.load(table.dump())
  for (const replica of [table, copy]) replica.join(entry('e', { name: 'e' }), at(1, 2_000_000))
  for (const name of ['a', 'b', 'c'])
    expect(table.join(entry('f', { name, wait: false }), at(2))).toEqual(
      copy.join(entry('f', { name, wait: false }), at(2)),
    )
})

test('whoever has left for good is forgotten when its join can arrive no more', () => {
  const table = new Table()
  table.leave(entry('1'), at(0), 0, true)
  table.pruneAll(at(LATE_MS - 1))
  expect(table.dump().gone).toHaveLength(1)
  table.pruneAll(at(LATE_MS))
  expect(table.dump().gone).toEqual([])
})
