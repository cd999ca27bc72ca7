/**
 * Differential testing: sends the same random commands, at the same times, to a backend and to the
 * reference `LockTable`. Results, queues and events must match.
 *
 * The sets of names, requests and durations are small, so that commands often interact.
 */
import assert from 'node:assert/strict'
import fc from 'fast-check'
import { describe, expect, onTestFinished, test } from 'vitest'
import type {
  Backend,
  RequestRef,
  Command,
  LockRequest,
  CommandResult,
} from '../../src/contract.ts'
import { MAX_CAPACITY } from '../../src/contract.ts'
import { getQueueName } from '../../src/util/command.ts'
import type {
  ClockReading,
  QueueEntry,
  QueueCommand,
} from '../../src/backends/engine/lock-table.ts'
import { LockTable } from '../../src/backends/engine/lock-table.ts'
import { listAllQueues, bindCommands } from './commands.ts'

/** 1 January 2026. */
export const START_MS = 1_767_225_600_000
const HOUR_MS = 3_600_000

/** A request that was granted the lock, or may be granted it sooner. */
export type News = Pick<QueueEntry, 'name' | 'fencingToken' | 'owner'>

/** A backend under test. */
export interface Subject {
  /** One for each process. */
  readonly backends: readonly Backend[]
  /**
   * Whether the backend is a shared log that is replayed into a `LockTable`. All names then share
   * one sequence of fencing tokens, a batch as such has no effect, and an `acquire` that is granted
   * immediately also emits an event.
   */
  readonly isLog?: boolean
  /** Sets the server's clock, the clients' clock, and the true time. */
  readonly setClock: (serverMs: number, processMs: number, trueMs?: number) => Promise<void>
  /**
   * Lets another process write to the log.
   *
   * @returns Whether the reference must prune expired requests.
   */
  readonly disturb?: (isWhole: boolean) => boolean
  /** @param news - The reference's events since the last comparison. */
  readonly compareNews?: (news: readonly News[]) => Promise<void>
  readonly end: () => Promise<void>
}

/** Selects a lock name and one of a process's requests for it. */
interface Who {
  readonly name: number
  readonly n: number
}

type Terms = Omit<LockRequest, 'name' | 'ownerToken'>

type Asked =
  | (Who & { readonly op: 'acquire'; readonly terms: Terms })
  | (Who & { readonly op: 'renew'; readonly ttlMs: number })
  | (Who & { readonly op: 'release'; readonly retainMs: number; readonly tombstone?: boolean })
  | (Who & { readonly op: 'forceRelease' })

export type Step =
  /** One batch of commands. */
  | { readonly process: number; readonly request: readonly Asked[] }
  | { readonly passMs: number }
  | { readonly disturb: boolean }
  /** Sets the skew of a clock. */
  | { readonly clock: 'server' | 'process'; readonly aheadMs: number }
  | 'inspect'

const owner = { name: fc.nat(2), n: fc.nat(4) }
/** TTLs that are mostly longer than the time steps, so that commands usually find their request. */
const ms = fc.constantFrom(1, 50, 250, 1000, 5000)
const terms: fc.Arbitrary<Terms> = fc.record(
  {
    weight: fc.constantFrom(1, 1, 2, 3, MAX_CAPACITY),
    capacity: fc.constantFrom(1, 3, 3, 3, 3, 3, 3, MAX_CAPACITY),
    ttlMs: ms,
    waiterTtlMs: ms,
    claimTimeoutMs: ms,
    blocking: fc.constantFrom(true, true, true, false),
    metadata: fc.constantFrom('a', '{"host":"ü\\n"}'),
    detached: fc.constant(true as const),
  },
  { requiredKeys: ['weight', 'capacity', 'ttlMs', 'waiterTtlMs', 'blocking'] },
)
const retainMs = fc.constantFrom(0, 0, 0, 80, 400)
const rarely = fc.constantFrom(false, false, false, false, true)
const acquire = fc.record({ op: fc.constant('acquire' as const), ...owner, terms })
const other: fc.Arbitrary<Asked> = fc.oneof(
  { weight: 5, arbitrary: fc.record({ op: fc.constant('renew' as const), ...owner, ttlMs: ms }) },
  {
    weight: 5,
    arbitrary: fc.record({
      op: fc.constant('release' as const),
      ...owner,
      retainMs,
      tombstone: rarely,
    }),
  },
  { weight: 1, arbitrary: fc.record({ op: fc.constant('forceRelease' as const), ...owner }) },
)
const request = (asked: fc.Arbitrary<Asked>): fc.Arbitrary<Step> =>
  fc.record({ process: fc.nat(2), request: fc.array(asked, { minLength: 1, maxLength: 6 }) })
const step: fc.Arbitrary<Step> = fc.oneof(
  { weight: 5, arbitrary: request(acquire) },
  { weight: 5, arbitrary: request(other) },
  { weight: 3, arbitrary: request(fc.oneof(acquire, other)) },
  { weight: 5, arbitrary: fc.record({ passMs: fc.constantFrom(1, 1, 1, 50, 100, 1000) }) },
  { weight: 3, arbitrary: fc.record({ disturb: fc.boolean() }) },
  { weight: 1, arbitrary: fc.constant('inspect' as const) },
  {
    weight: 2,
    arbitrary: fc.record({
      clock: fc.constantFrom('server' as const, 'process' as const),
      // Skew stays below the five-minute tombstone TTL, because a server may expire a tombstone
      // slightly earlier than the reference.
      aheadMs: fc.constantFrom(0, 0, 0, 30, 600, 2000, 120_000, -30, -600, -2000, -120_000),
    }),
  },
)

const ACQUIRE_FIRST: Step = {
  process: 0,
  request: [
    {
      op: 'acquire',
      name: 0,
      n: 0,
      terms: { weight: 1, capacity: 1, ttlMs: 1000, waiterTtlMs: 1000, blocking: true },
    },
  ],
}

/** The server's clock jumps forward, back, and forward again, all within one lease. */
const THREE_CLOCK_JUMPS: readonly Step[] = [0, 2000, -2000, 0].flatMap((aheadMs): Step[] => [
  { clock: 'server', aheadMs },
  'inspect',
  ACQUIRE_FIRST,
])

/** @param open - Creates a backend whose server has no data for the test's lock names. */
export async function agreesWithReference(
  open: () => Promise<Subject> | Subject,
  { runs = 300, examples = [] }: { runs?: number; examples?: readonly Step[][] } = {},
): Promise<void> {
  let run = 0
  const property = fc.asyncProperty(
    fc.array(step, { minLength: 5, maxLength: 30, size: 'max' }),
    async (steps) => {
      const pair = new Pair(await open(), `run-${(run += 1)}`)
      for (const each of steps) await pair.take(each)
      await pair.end()
    },
  )
  await fc.assert(property, {
    numRuns: runs,
    examples: [THREE_CLOCK_JUMPS, ...examples].map((each): [Step[]] => [[...each]]),
  })
  expect(run).toBeGreaterThan(0)
}

/** Runs the reference and the backend in lockstep. */
class Pair {
  readonly #subject: Subject
  readonly #tables: Map<string, LockTable>
  readonly #fencingTokens = new Map<string, number>()
  readonly #news: News[] = []
  #now = START_MS
  readonly #aheadMs = { server: 0, process: 0 }

  constructor(subject: Subject, run: string) {
    const log = new LockTable()
    const names = ['a', 'b', 'c'].map((name) => `${run}:${name}`)
    this.#subject = subject
    this.#tables = new Map(names.map((name) => [name, subject.isLog ? log : new LockTable()]))
  }

  async take(step: Step): Promise<void> {
    const at = await this.#setClock()
    if (step === 'inspect') return this.#compareQueues(at)
    // Processes that share a log also share the host's monotonic clock, which has no skew.
    if ('clock' in step)
      return void (this.#subject.isLog || (this.#aheadMs[step.clock] = step.aheadMs))
    if ('passMs' in step) return void (this.#now += step.passMs)
    if ('disturb' in step) return this.#disturb(step.disturb, at)
    const process = step.process % this.#subject.backends.length
    await this.#carryOut(
      process,
      step.request.map((each) => this.#command(process, each)),
      at,
    )
  }

  async end(): Promise<void> {
    await this.#compareQueues(await this.#setClock())
    await Promise.all(this.#subject.backends.map((backend) => backend.close()))
    await this.#subject.end()
  }

  async #setClock(): Promise<ClockReading> {
    const [serverMs, clientWallMs] = [
      this.#now + this.#aheadMs.server,
      this.#now + this.#aheadMs.process,
    ]
    await this.#subject.setClock(serverMs, clientWallMs)
    return {
      monotonicMs: serverMs,
      wallMs: serverMs,
      ...(this.#subject.isLog ? {} : { clientWallMs }),
    }
  }

  async #carryOut(
    process: number,
    commands: readonly QueueCommand[],
    at: ClockReading,
  ): Promise<void> {
    const asked = Promise.all(this.#subject.backends[process]!.execute<Command>(commands))
    for (const [name, [first]] of Map.groupBy(commands, getQueueName))
      this.#prune(name, at, first?.op === 'acquire' && !first.request.blocking)
    const expected = commands.map((command) => this.#expect(command, process, at))
    for (const [index, answer] of (await asked).entries()) {
      assertSame(answer, expected[index], commands[index]!)
      const command = commands[index]!
      const { fencingToken } = answer as { readonly fencingToken?: number }
      if (command.op === 'acquire' && fencingToken !== undefined)
        this.#fencingTokens.set(command.request.ownerToken, fencingToken)
    }
    await this.#compareNews()
  }

  #expect(command: QueueCommand, process: number, at: ClockReading): unknown {
    const table = this.#tables.get(getQueueName(command))!
    const before = table.newlyGrantedEntries.length
    const outcome = table.apply(command, at, String(process))
    // An immediate grant is reported by the `acquire` result, not by an event.
    if (command.op === 'acquire' && !this.#subject.isLog) table.newlyGrantedEntries.length = before
    return outcome
  }

  /** Prunes expired requests, as a server does whenever it receives a command for the name. */
  #prune(name: string, at: ClockReading, isTry: boolean): void {
    const table = this.#tables.get(name)!
    if (this.#subject.isLog) table.release({ name, ownerToken: 'nobody' }, at)
    else table.pruneAll(at, isTry)
  }

  #disturb(isWhole: boolean, at: ClockReading): void {
    const [log] = this.#tables.values()
    if (!log || !this.#subject.disturb?.(isWhole)) return
    log.pruneAll(at)
    this.#collectNews()
    // The next segment starts from a snapshot of the table, which restarts the sweep over names.
    const copy = LockTable.load(log.dump())
    for (const name of this.#tables.keys()) this.#tables.set(name, copy)
  }

  async #compareQueues(at: ClockReading): Promise<void> {
    for (const backend of this.#subject.backends) {
      const views = await listAllQueues(backend, [...this.#tables.keys()][0]!.slice(0, -1))
      const expected = [...this.#tables].flatMap(([name, table]) => table.inspect(name, at) ?? [])
      assert.deepEqual(views, expected)
    }
    await this.#compareNews()
  }

  /** Drains the reference's events, before later commands can cancel them. */
  #collectNews(): void {
    for (const table of this.#tables.values()) {
      for (const { name, fencingToken, owner } of [
        ...table.entriesToWake.splice(0),
        ...table.newlyGrantedEntries.splice(0),
      ])
        this.#news.push({ name, fencingToken, owner })
      table.waitersWithNewPredecessor.length = 0
    }
  }

  async #compareNews(): Promise<void> {
    this.#collectNews()
    await this.#subject.compareNews?.(this.#news)
    this.#news.length = 0
  }

  #command(process: number, each: Asked): QueueCommand {
    const name = [...this.#tables.keys()][each.name]!
    const own = { name, ownerToken: `${name} ${process} ${each.n}` }
    if (each.op === 'acquire') {
      const weight = Math.min(each.terms.weight, each.terms.capacity)
      // Only a backend that detects process exit treats a detached request differently.
      const { detached, ...ordinaryTerms } = each.terms
      // Such a backend also has no roll call.
      const { claimTimeoutMs, ...localTerms } = each.terms
      const requestTerms = this.#subject.isLog ? localTerms : ordinaryTerms
      return { op: 'acquire', request: { ...requestTerms, weight, ...own } }
    }
    // Prefer an existing request of any process, because random tokens would rarely match one.
    const there = idsIn(this.#tables.get(name)!, name)
    const ref: RequestRef =
      each.n === 0 || there.length === 0 ? own : { name, ownerToken: there[each.n % there.length]! }
    switch (each.op) {
      case 'renew':
        return { op: 'renew', ref, ttlMs: each.ttlMs }
      case 'release':
        return {
          op: 'release',
          ref,
          retainMs: each.retainMs,
          tombstone: each.tombstone ?? false,
        }
      case 'forceRelease':
        return {
          op: 'forceRelease',
          name,
          fencingToken: this.#fencingTokens.get(ref.ownerToken) ?? 1,
        }
    }
  }
}

function idsIn(table: LockTable, name: string): readonly string[] {
  return table.getQueue(name)?.entries.map(({ ownerToken }) => ownerToken) ?? []
}

/**
 * Compares a result with the reference's, ignoring `key`. Any two `not-found` results match: a
 * server stores force releases apart from the queue, and may expire them at a different time.
 */
function assertSame(
  answer: CommandResult<Command>,
  expected: unknown,
  command: QueueCommand,
): void {
  const plain =
    typeof answer === 'object' && answer && 'key' in answer ? { ...answer, key: undefined } : answer
  const isLost = (each: unknown): boolean =>
    typeof each === 'object' && each !== null && 'status' in each && each.status === 'not-found'
  if (isLost(plain) && isLost(expected)) return
  assert.deepEqual(
    JSON.parse(JSON.stringify(plain)),
    JSON.parse(JSON.stringify(expected)),
    JSON.stringify(command),
  )
}

/** Registers the tests for behaviour under clock skew, which apply to every server. */
export function survivesWrongClocks(open: () => Promise<Subject> | Subject): void {
  describe.each([false, true])(
    'a clock is wrong while somebody holds (somebody waits: %s)',
    (isCrowded) => {
      const whole = {
        weight: MAX_CAPACITY,
        capacity: MAX_CAPACITY,
        ttlMs: 30_000,
        waiterTtlMs: 120_000,
        claimTimeoutMs: 6000,
        blocking: false,
      }
      const [holder, next, other] = ['holder', 'next', 'other'].map((id) => ({
        ...whole,
        name: 'clocks',
        ownerToken: id,
      })) as [LockRequest, LockRequest, LockRequest]

      /**
       * Sets up a lock that is held since `START_MS`. The returned `at` sets the time, and the skew
       * of the server's and the clients' clocks.
       */
      async function held() {
        const { backends, setClock, end } = await open()
        const [backend] = backends as [Backend]
        onTestFinished(async () => {
          await backend.close()
          await end()
        })
        const ops = bindCommands(backend)
        const at = (ms: number, serverAheadMs = 0, processAheadMs = 0): Promise<void> =>
          setClock(START_MS + ms + serverAheadMs, START_MS + ms + processAheadMs, START_MS + ms)
        await at(0)
        await ops.acquire(holder)
        if (isCrowded)
          await ops.acquire({ ...whole, name: 'clocks', ownerToken: 'waiter', blocking: true })
        const isFree = async (request: LockRequest): Promise<boolean> => {
          const { status } = isCrowded
            ? await ops.renew({ name: 'clocks', ownerToken: 'waiter' }, 30_000)
            : await ops.acquire(request)
          return status === 'held'
        }
        return { ...ops, at, isFree }
      }

      test.each([-HOUR_MS, -5000, 5000, HOUR_MS])(
        'when the clock of the server jumps by %i ms, a living holder keeps its lease, and a dead one does not',
        async (aheadMs) => {
          const { at, isFree, renew } = await held()
          await at(20_000, aheadMs)
          expect(await isFree(next)).toBe(false)
          expect(await renew(holder, 30_000)).toMatchObject({ status: 'held' })
          await at(48_000, aheadMs)
          expect(await isFree(next)).toBe(false)
          await at(51_000, aheadMs)
          expect(await isFree(next)).toBe(true)
        },
      )

      test('a process whose clock stands still waits one more lease for a dead holder', async () => {
        const { at, isFree } = await held()
        await at(31_000, 0, -31_000)
        expect(await isFree(next)).toBe(false)
        await at(62_000, 0, -62_000)
        expect(await isFree(next)).toBe(true)
      })

      test('when the clock of the server was set back, a dead holder is succeeded after one more lease, though others only try', async () => {
        const { at, isFree } = await held()
        await at(20_000, -HOUR_MS)
        expect(await isFree(next)).toBe(false)
        await at(49_000, -HOUR_MS)
        expect(await isFree(next)).toBe(false)
        await at(51_000, -HOUR_MS)
        expect(await isFree(next)).toBe(true)
      })

      test('a process whose clock is an hour late waits one more lease for a dead holder, also if it asks by turns with others', async () => {
        const { at, isFree } = await held()
        await at(31_000, 0, -HOUR_MS)
        expect(await isFree(other)).toBe(false)
        await at(50_000)
        expect(await isFree(next)).toBe(false)
        await at(61_500, 0, -HOUR_MS)
        expect(await isFree(other)).toBe(true)
      })

      test('the clock of a process ends no lease, and whoever only looks changes nothing', async () => {
        const { at, isFree, inspect } = await held()
        await at(20_000, 0, HOUR_MS)
        await inspect('clocks')
        expect(await isFree(next)).toBe(false)
        await at(29_999)
        expect(await isFree(next)).toBe(false)
        await at(30_000)
        expect(await isFree(next)).toBe(true)
      })

      test('a retained lock expires by the clock of the server, though a process is late', async () => {
        const { at, isFree, release } = await held()
        await release(holder, 20_000)
        await at(19_000)
        expect(await isFree(next)).toBe(false)
        await at(20_000, 0, -10_000)
        expect(await isFree(next)).toBe(true)
      })

      test('a delayed renewal with a shorter TTL does not let a jump of the server clock end the lease', async () => {
        const { at, isFree, renew } = await held()
        await at(10_000, 0, -10_000)
        await renew(holder, 1000)
        await at(25_000, HOUR_MS)
        expect(await isFree(next)).toBe(false)
        await at(31_000, HOUR_MS)
        expect(await isFree(next)).toBe(true)
      })

      test('a request that was on its way for long shortens no lease', async () => {
        const { at, isFree, renew } = await held()
        await at(10_000)
        await renew(holder, 30_000)
        // This renewal was sent before the previous one, but arrives after it.
        await at(10_100, 0, -10_000)
        await renew(holder, 30_000)
        await at(30_000, HOUR_MS)
        expect(await isFree(next)).toBe(false)
      })
    },
  )

  test('waiters that died with their holder do not delay the next one', async () => {
    const { backends, setClock, end } = await open()
    const [backend] = backends as [Backend]
    onTestFinished(async () => {
      await backend.close()
      await end()
    })
    const { acquire, renew } = bindCommands(backend)
    const terms = {
      name: 'dead',
      weight: MAX_CAPACITY,
      capacity: MAX_CAPACITY,
      ttlMs: 30_000,
      waiterTtlMs: 120_000,
      claimTimeoutMs: 6000,
    }
    await setClock(START_MS, START_MS, START_MS)
    for (let n = 0; n < 10; n += 1)
      await acquire({ ...terms, ownerToken: `dead ${n}`, blocking: true })
    await acquire({ ...terms, ownerToken: 'alive', blocking: true })
    let held = -1
    for (let ms = 0; held < 0 && ms < 120_000; ms += 2000) {
      await setClock(START_MS + ms, START_MS + ms, START_MS + ms)
      if ((await renew({ name: 'dead', ownerToken: 'alive' }, 30_000)).status === 'held') held = ms
    }
    expect(held).toBe(30_000)
  })
}
