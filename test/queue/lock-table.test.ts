import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import {
  type LockRequest,
  type RequestRef,
  TOMBSTONE_TTL_MS,
  type WaitingResult,
} from '../../src/contract.ts'
import type { QueueEntry } from '../../src/queue/entry.ts'
import type { ClockReading } from '../../src/queue/expiry.ts'
import { LockTable, type TableState } from '../../src/queue/lock-table.ts'
import { createRequest } from '../harness/helpers/commands.ts'
import { Model } from './model.ts'

const clockAt = (monotonicMs: number, wallMs = 1_000_000 + monotonicMs): ClockReading => ({
  monotonicMs,
  wallMs,
})

const requestBy = (ownerToken: string, overrides: Partial<LockRequest> = {}): LockRequest =>
  createRequest('a', { ownerToken, ttlMs: 100, waiterTtlMs: 50, ...overrides })

type Operation =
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
  | {
      readonly op: 'forceRelease'
      readonly name: string
      readonly position: number
      readonly retainMs: number
    }

type Step = Operation & { readonly advanceMs: number }

/**
 * An owner token belongs to one name. There are few tokens, and most requests live long compared to
 * the time steps. Otherwise hardly any command would find a request.
 */
const refArbitrary = fc
  .tuple(fc.constantFrom('a', 'b'), fc.integer({ min: 1, max: 4 }))
  .map(([name, n]) => ({ name, ownerToken: `${name}${n}` }))
const durationArbitrary = fc.constantFrom(0, 10, 30, 50, 100, 300)

const requestArbitrary: fc.Arbitrary<LockRequest> = fc
  .record({
    claim: refArbitrary,
    weight: fc.integer({ min: 1, max: 4 }),
    capacity: fc.constantFrom(4, 4, 4, 5),
    ttlMs: fc.constantFrom(40, 100, 400, 1000),
    waiterTtlMs: fc.constantFrom(20, 60, 300, 1000),
    claimTimeoutMs: fc.constantFrom(10, 20, 40, 200),
    blocking: fc.constantFrom(true, true, true, false),
    detachment: fc.constantFrom({}, {}, {}, { detached: true as const }),
  })
  .map(({ claim: ref, detachment, ...rest }) => ({ ...rest, ...ref, ...detachment }))

const operationArbitrary: fc.Arbitrary<Operation> = fc.oneof(
  {
    weight: 4,
    arbitrary: requestArbitrary.map((request) => ({ op: 'acquire' as const, request })),
  },
  {
    weight: 3,
    arbitrary: fc
      .tuple(refArbitrary, durationArbitrary)
      .map(([refArbitrary, ttlMs]) => ({ op: 'renew' as const, ...refArbitrary, ttlMs })),
  },
  {
    weight: 2,
    arbitrary: fc
      .tuple(refArbitrary, durationArbitrary, fc.constantFrom(false, false, false, false, true))
      .map(([ref, retainMs, tombstone]) => ({
        op: 'release' as const,
        ...ref,
        retainMs,
        tombstone,
      })),
  },
  {
    weight: 1,
    arbitrary: fc
      .tuple(refArbitrary, fc.nat(3), fc.oneof(fc.constant(0), durationArbitrary))
      .map(([{ name }, position, retainMs]) => ({
        op: 'forceRelease' as const,
        name,
        position,
        retainMs,
      })),
  },
)

/** Usually no time passes. Otherwise waiters would expire before anything can happen to them. */
const advanceArbitrary = fc.constantFrom(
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

const stepArbitrary: fc.Arbitrary<Step> = fc
  .tuple(operationArbitrary, advanceArbitrary)
  .map(([step, advanceMs]) => ({ ...step, advanceMs }))

/** Without these settings, hardly any list would be longer than ten. */
const stepsArbitrary = fc.array(stepArbitrary, { minLength: 1, maxLength: 60, size: 'max' })

/** Applies one command. `fencingToken` is the target of a `forceRelease`. */
function apply(
  queue: LockTable | Model,
  step: Operation,
  now: ClockReading,
  fencingToken: number,
): unknown {
  switch (step.op) {
    case 'acquire':
      return queue.acquire(step.request, now)
    case 'renew':
      return queue.renew(step, step.ttlMs, now)
    case 'release':
      return queue.release(step, now, step.retainMs, step.tombstone)
    case 'forceRelease':
      return queue.forceRelease(step.name, fencingToken, now, step.retainMs)
  }
}

/** Returns the fencing token at the queue position that a `forceRelease` names, or 0. */
function fencingTokenFor(step: Operation, table: LockTable): number {
  return (
    (step.op === 'forceRelease' &&
      table.getQueue(step.name)?.entries[step.position]?.fencingToken) ||
    0
  )
}

function getFencingTokens(entries: readonly QueueEntry[]): number[] {
  return entries.map(({ fencingToken }) => fencingToken)
}

/** Returns the fencing token of the request just ahead of this one, or 0. */
function getPredecessor(
  { holders, waiters }: ReturnType<Model['getQueueState']>,
  fencingToken: number,
): number {
  return [...holders, ...waiters].findLast((other) => other < fencingToken) ?? 0
}

/** Runs the steps on a table, and calls `check` after each. */
function runSteps(
  steps: readonly Step[],
  check: (
    table: LockTable,
    now: ClockReading,
    result: unknown,
    step: Step,
    fencingToken: number,
  ) => void,
): LockTable {
  const table = new LockTable()
  let nowMs = 1000
  for (const step of steps) {
    nowMs += step.advanceMs
    const now = clockAt(nowMs)
    const fencingToken = fencingTokenFor(step, table)
    check(table, now, apply(table, step, now, fencingToken), step, fencingToken)
  }
  return table
}

test('the table has the same results and state as the naive model, for any sequence of commands', async () => {
  await fc.assert(
    fc.property(stepsArbitrary, (steps) => {
      const model = new Model()
      runSteps(steps, (table, now, result, step, fencingToken) => {
        expect(result).toEqual(apply(model, step, now, fencingToken))
        expect(table.list([''], now)).toEqual(model.list('', now))
        // The table also prunes the abandoned queues of other names, which starts their tombstones.
        for (const name of ['a', 'b'])
          if (!table.getQueue(name)) model.release({ name, ownerToken: 'unknown' }, now)
      })
    }),
    { numRuns: 500 },
  )
})

test('the table reports exactly the changes that the naive model shows', async () => {
  await fc.assert(
    fc.property(stepsArbitrary, (steps) => {
      const model = new Model()
      runSteps(steps, (table, now, result, step, fencingToken) => {
        const previousStates = ['a', 'b'].map((name) => model.getQueueState(name))
        const ownFencingToken = 'ownerToken' in step ? model.getFencingToken(step) : undefined
        const hasSucceeded = apply(model, step, now, fencingToken) === true
        // A new name makes the table prune other queues. The model prunes a queue only on a
        // command.
        for (const name of ['a', 'b'])
          if (!table.getQueue(name)) model.renew({ name, ownerToken: 'nobody' }, 0, now)
        for (const [index, name] of ['a', 'b'].entries()) {
          const previous = previousStates[index]!
          const current = model.getQueueState(name)
          const tokensOnThisName = (entries: readonly QueueEntry[]): number[] =>
            getFencingTokens(entries.filter((entry) => entry.name === name))
          const stillHolds =
            hasSucceeded && current.holders.some((fencingToken) => fencingToken === ownFencingToken)
          const retainedHolders = [...model.list(name, now)].flatMap(({ holders }) =>
            holders.filter(({ retained }) => retained),
          )
          const retainedTokens = new Set(retainedHolders.map(({ fencingToken }) => fencingToken))
          const newHolders = current.holders.filter(
            (fencingToken) =>
              !previous.holders.includes(fencingToken) && !retainedTokens.has(fencingToken),
          )
          expect(tokensOnThisName(table.newlyGrantedEntries)).toEqual(newHolders)
          const stillWaiting = current.waiters.filter((fencingToken) =>
            previous.waiters.includes(fencingToken),
          )
          const moved = stillWaiting.filter(
            (fencingToken) =>
              getPredecessor(previous, fencingToken) !== getPredecessor(current, fencingToken),
          )
          expect(tokensOnThisName(table.waitersWithNewPredecessor)).toEqual(
            expect.arrayContaining(moved),
          )
          const removed = [...previous.holders, ...previous.waiters].filter(
            (fencingToken) => ![...current.holders, ...current.waiters].includes(fencingToken),
          )
          const woken = tokensOnThisName(table.entriesToWake)
          const isDetachedGrant =
            (result as { status?: string }).status === 'held' &&
            model.isDetached({
              ...(step.op === 'acquire' ? step.request : (step as RequestRef)),
              name,
            })
          // A forced release wakes its target, and the first waiter too if it retains that target.
          const retainedForWaiter = [...retainedTokens, ...current.waiters.slice(0, 1)]
          if (step.op === 'forceRelease')
            expect([...removed, ...(step.retainMs > 0 ? retainedForWaiter : [])]).toEqual(
              expect.arrayContaining(woken),
            )
          else
            expect(woken).toEqual(
              (step.op === 'release' && stillHolds) || isDetachedGrant
                ? current.waiters.slice(0, 1)
                : [],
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

test('a table that was dumped and loaded behaves like the original', async () => {
  await fc.assert(
    fc.property(stepsArbitrary, stepsArbitrary, (stepsBefore, stepsAfter) => {
      let nowMs = 0
      const table = runSteps(stepsBefore, (_, { monotonicMs }) => (nowMs = monotonicMs))
      const copy = LockTable.load(JSON.parse(JSON.stringify(table.dump())) as TableState)
      expect(copy.dump()).toEqual(table.dump())
      expect(copy.entryCount).toBe(table.entryCount)
      for (const step of stepsAfter) {
        nowMs += step.advanceMs
        const fencingToken = fencingTokenFor(step, table)
        const results = [table, copy].map((replica) =>
          apply(replica, step, clockAt(nowMs), fencingToken),
        )
        expect(results[1]).toEqual(results[0])
        expect(copy.list([''], clockAt(nowMs))).toEqual(table.list([''], clockAt(nowMs)))
      }
    }),
  )
})

test('a dead holder expires although two readings of the server clock alternate', () => {
  const table = new LockTable()
  const read = (ms: number, aheadMs: number): ClockReading => ({
    ...clockAt(ms + aheadMs),
    // As in a compare-and-swap store, the clock is not read atomically with the queue.
    lagMs: 0,
    // The client that reads the earlier time has a clock that is ahead.
    clientWallMs: 1_000_000 + ms + (aheadMs === 0 && ms > 0 ? 200 : 0),
  })
  table.acquire(requestBy('dead'), read(0, 0))
  for (let ms = 50; ms <= 1000; ms += 10) table.pruneAll(read(ms, ms % 20 === 0 ? 0 : 80))
  expect(table.entryCount).toBe(0)
})

test('a fencing token is the wall clock in microseconds, or the last token plus one if that is larger', () => {
  const table = new LockTable()
  expect(table.acquire(requestBy('1'), clockAt(0, 5))).toMatchObject({ fencingToken: 5000 })
  expect(table.acquire(requestBy('2'), clockAt(0, 5))).toMatchObject({ fencingToken: 5001 })
  expect(table.acquire(requestBy('3'), clockAt(0, 1))).toMatchObject({ fencingToken: 5002 })
  expect(table.acquire(requestBy('4'), clockAt(0, 6))).toMatchObject({ fencingToken: 6000 })
})

test('an owner token that is queued again while its old entry is retained keeps the new entry', () => {
  const table = new LockTable()
  table.acquire(requestBy('1'), clockAt(0))
  table.release(requestBy('1'), clockAt(0), 150)
  const requeued = table.acquire(requestBy('1'), clockAt(120))
  expect(requeued).toMatchObject({ status: 'waiting', ahead: 1 })
  expect(table.renew(requestBy('1'), 100, clockAt(155))).toMatchObject({
    status: 'held',
    fencingToken: (requeued as WaitingResult).fencingToken,
  })
  expect(table.release(requestBy('1'), clockAt(155))).toBe(true)
})

test('a retained entry is counted, even if its owner token has had another entry since', () => {
  const table = new LockTable()
  table.acquire(requestBy('x'), clockAt(0))
  table.release({ name: 'a', ownerToken: 'x' }, clockAt(0), 300)
  table.acquire(requestBy('x'), clockAt(0))
  table.pruneAll(clockAt(200))
  expect(table.entryCount).toBe(1)
  expect(LockTable.load(JSON.parse(JSON.stringify(table.dump())) as TableState).entryCount).toBe(1)
})

test('removeOwner removes all entries of the owner except retained ones', () => {
  const table = new LockTable()
  table.acquire(requestBy('1'), clockAt(0), 'dead')
  table.acquire(requestBy('2'), clockAt(0), 'dead')
  table.acquire(requestBy('3'), clockAt(0), 'alive')
  table.acquire(requestBy('4', { name: 'b' }), clockAt(0), 'dead')
  table.release(requestBy('4', { name: 'b' }), clockAt(0), 500)
  table.removeOwner('dead', clockAt(10))
  expect(table.getQueue('a')?.entries.map(({ ownerToken }) => ownerToken)).toEqual(['3'])
  expect(table.getEntry('3')).toMatchObject({ heldAt: 10 })
  expect(table.getEntry('4')?.retained).toBe(true)
  expect(table.getEntry('4')?.expiresAt).toBe(500)
  table.pruneAll(clockAt(500))
  expect(table.entryCount).toBe(0)
})

test('removeOwner keeps a detached holder only if a result has reported its grant', () => {
  const table = new LockTable()
  const acquire = (name: string): unknown =>
    table.acquire(requestBy(name, { name, detached: true }), clockAt(0), 'dead')
  const promoted = ['unreported', 'renewed', 'repeated']
  for (const name of [...promoted, 'waiting'])
    table.acquire(requestBy(`${name}0`, { name }), clockAt(0))
  for (const name of [...promoted, 'waiting', 'immediate']) acquire(name)
  for (const name of promoted) table.release({ name, ownerToken: `${name}0` }, clockAt(0))
  table.renew({ name: 'renewed', ownerToken: 'renewed' }, 100, clockAt(0))
  expect(acquire('repeated')).toMatchObject({ status: 'held', ttlMs: 100 })
  table.removeOwner('dead', clockAt(10))
  const kept = [...promoted, 'waiting', 'immediate'].filter((name) => table.getEntry(name))
  expect(kept).toEqual(['renewed', 'repeated', 'immediate'])
})

test('the children of a dead holder keep its lock for the rest of the lease, or for orphanGraceMs if that is less', () => {
  for (const [overrides, heldUntil] of [
    [{}, 100],
    [{ orphanGraceMs: 30 }, 40],
    [{ orphanGraceMs: 100 }, 100],
  ] as const) {
    const table = new LockTable()
    table.acquire(requestBy('1', overrides), clockAt(0), 'dead')
    table.setHasChildren('dead', true)
    table.removeOwner('dead', clockAt(10))
    expect(
      table.acquire(requestBy('2', { blocking: false }), clockAt(heldUntil - 1)),
    ).toMatchObject({
      status: 'rejected',
    })
    expect(table.acquire(requestBy('2', { blocking: false }), clockAt(heldUntil))).toMatchObject({
      status: 'held',
    })
  }
})

test('a retained entry expires by whichever clock is ahead: the wall clock or the monotonic one', () => {
  for (const expiredAt of [clockAt(10, 1_000_300), clockAt(300, 0)]) {
    const table = new LockTable()
    table.acquire(requestBy('1'), clockAt(0))
    table.acquire(requestBy('2', { waiterTtlMs: 1000 }), clockAt(0))
    table.release(requestBy('1'), clockAt(0), 300)
    expect(table.inspect('a', clockAt(9, 1_000_299))?.holders).toMatchObject([
      { retained: true, remainingMs: 1 },
    ])
    expect(table.renew(requestBy('2'), 1000, clockAt(9, 1_000_299))).toMatchObject({
      status: 'waiting',
      retryAfterMs: 1,
    })
    expect(LockTable.load(table.dump()).renew(requestBy('2'), 1000, expiredAt)).toMatchObject({
      status: 'held',
    })
    expect(table.inspect('a', expiredAt)?.holders).toMatchObject([{ retained: false }])
    expect(table.renew(requestBy('2'), 1000, expiredAt)).toMatchObject({ status: 'held' })
  }
})

test('a jump of the wall clock expires no lease, because that could cause two holders', () => {
  const table = new LockTable()
  table.acquire(requestBy('1'), clockAt(0))
  expect(table.acquire(requestBy('2', { blocking: false }), clockAt(99, 1e12))).toMatchObject({
    status: 'rejected',
  })
  expect(table.acquire(requestBy('2', { blocking: false }), clockAt(100))).toMatchObject({
    status: 'held',
  })
})

test('a lease expires on time if the clock is set back right after the first grant', () => {
  const table = new LockTable()
  table.acquire(requestBy('dead'), clockAt(5000))
  const tryAt = (ms: number): string =>
    table.acquire(requestBy('next', { blocking: false }), clockAt(ms)).status
  expect([0, 99, 100].map(tryAt)).toEqual(['rejected', 'rejected', 'held'])
})

test('the removal of a waiter counts as a change, so that its successor monitors another owner', () => {
  const table = new LockTable()
  for (const ownerToken of ['1', '2', '3']) table.acquire(requestBy(ownerToken), clockAt(0))
  table.hasChanged = false
  table.release(requestBy('2'), clockAt(0))
  expect(table.hasChanged).toBe(true)
})

test('the unknown fields of a later version are preserved, in entries and in the state', () => {
  const table = LockTable.load({ ...new LockTable().dump(), season: 'spring' } as TableState)
  table.acquire({ ...requestBy('1'), colour: 'red' } as LockRequest, clockAt(0))
  const entries = [expect.objectContaining({ ownerToken: '1', colour: 'red' })]
  expect(LockTable.load(table.dump()).dump()).toMatchObject({
    season: 'spring',
    queues: [{ entries }],
  })
})

test('abandoned names are pruned as fast as new ones are created', () => {
  const table = new LockTable()
  for (let n = 0; n < 3000; n += 1) {
    const [retained, abandoned] = [
      requestBy(`${n}`, { name: `lingers ${n}` }),
      requestBy(`-${n}`, { name: `dies ${n}` }),
    ]
    table.acquire(retained, clockAt(n))
    table.release(retained, clockAt(n), 50)
    table.acquire(abandoned, clockAt(n))
  }
  // Each name is needed for 100 ms at most.
  expect(table.entryCount).toBeLessThan(1000)
  expect(table.renew(requestBy('-2999', { name: 'dies 2999' }), 100, clockAt(3000))).toMatchObject({
    status: 'held',
  })
})

test('replicas that prune different names agree, even if the wall clock is set back', () => {
  const table = new LockTable()
  for (const name of ['a', 'b', 'c']) {
    table.acquire(requestBy(name, { name }), clockAt(0))
    table.release(requestBy(name, { name }), clockAt(0), 300)
  }
  // The copy restarts its pruning round.
  table.acquire(requestBy('d', { name: 'd' }), clockAt(0))
  const copy = LockTable.load(table.dump())
  for (const replica of [table, copy])
    replica.acquire(requestBy('e', { name: 'e' }), clockAt(1, 2_000_000))
  for (const name of ['a', 'b', 'c'])
    expect(table.acquire(requestBy('f', { name, blocking: false }), clockAt(2))).toEqual(
      copy.acquire(requestBy('f', { name, blocking: false }), clockAt(2)),
    )
})

test('a tombstone is removed once its acquire can no longer arrive', () => {
  const table = new LockTable()
  table.release(requestBy('1'), clockAt(0), 0, true)
  table.pruneAll(clockAt(TOMBSTONE_TTL_MS - 1))
  expect(table.dump().tombstones).toHaveLength(1)
  table.pruneAll(clockAt(TOMBSTONE_TTL_MS))
  expect(table.dump().tombstones).toEqual([])
})

test('expired tombstones do not accumulate in a table that is never pruned', () => {
  const table = new LockTable()
  for (let index = 0; index < 1000; index += 1)
    table.release(requestBy(`${index}`), clockAt((index * TOMBSTONE_TTL_MS) / 10), 0, true)
  expect(table.dump().tombstones.length).toBeLessThanOrEqual(20)
})

test('a repeated setHasChildren marks the locks that were granted since the previous one', () => {
  const table = new LockTable()
  table.acquire(requestBy('other'), clockAt(0), 'other')
  table.acquire(requestBy('promoted'), clockAt(0), 'parent')
  table.setHasChildren('parent', true)
  expect(table.getEntry('promoted')?.hasChildren).toBe(false)
  table.release(requestBy('other'), clockAt(0))
  table.acquire(requestBy('new', { name: 'b' }), clockAt(0), 'parent')
  const readFlags = (): unknown[] =>
    ['promoted', 'new'].map((ownerToken) => table.getEntry(ownerToken)?.hasChildren)
  for (const hasChildren of [true, false, true]) {
    table.setHasChildren('parent', hasChildren)
    expect(readFlags()).toEqual([hasChildren, hasChildren])
  }
})
