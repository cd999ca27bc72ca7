/**
 * Differential testing: sends the same random commands, at the same times, to a backend and to the
 * reference `LockTable`. Results, queues and events must match.
 *
 * The sets of names, requests and durations are small, so that commands often interact.
 */

import assert from 'node:assert/strict'
import * as fc from 'fast-check'
import { describe, expect, onTestFinished, test } from 'vitest'
import { getQueueName } from '../../../src/command.ts'
import {
  type Backend,
  type Command,
  type CommandResult,
  type LockRequest,
  MAX_CAPACITY,
  type RequestRef,
} from '../../../src/contract.ts'
import type { QueueEntry } from '../../../src/queue/entry.ts'
import type { ClockReading } from '../../../src/queue/expiry.ts'
import { LockTable, type QueueCommand } from '../../../src/queue/lock-table.ts'
import { listAllQueues, bindCommands } from './commands.ts'

/** 1 January 2026. */
export const START_MS = 1_767_225_600_000
const HOUR_MS = 3_600_000

/** A request that was granted the lock, or may be granted it sooner. */
export type Wakeup = Pick<QueueEntry, 'name' | 'fencingToken' | 'owner'>

/** A backend under test. */
export interface SystemUnderTest {
  /** One for each process. */
  readonly backends: readonly Backend[]
  /**
   * Whether the backend is a shared log that is replayed into a `LockTable`. All names then share
   * one sequence of fencing tokens, a batch as such has no effect, and an `acquire` that is granted
   * immediately also emits an event.
   */
  readonly isLog?: boolean
  /** Whether a release emits no event for a waiter that the next command on its name is about. */
  readonly omitsEventBeforeClaim?: boolean
  /** Sets the server's clock, the clients' clock, and the true time. */
  readonly setClock: (serverMs: number, processMs: number, trueMs?: number) => Promise<void>
  /**
   * Lets another process write to the log.
   *
   * @returns Whether the reference must prune expired requests.
   */
  readonly writeForeignRecord?: (isComplete: boolean) => boolean
  /** @param wakeups - The reference's events since the last comparison. */
  readonly compareWakeups?: (wakeups: readonly Wakeup[]) => Promise<void>
  readonly end: () => Promise<void>
}

/** Selects a lock name and one of a process's requests for it. */
interface RequestSelector {
  readonly name: number
  readonly requestIndex: number
}

type RequestOptions = Omit<LockRequest, 'name' | 'ownerToken'>

type GeneratedCommand =
  | (RequestSelector & { readonly op: 'acquire'; readonly options: RequestOptions })
  | (RequestSelector & { readonly op: 'renew'; readonly ttlMs: number })
  | (RequestSelector & {
      readonly op: 'release'
      readonly retainMs: number
      readonly tombstone?: boolean
    })
  | (RequestSelector & { readonly op: 'forceRelease'; readonly retainMs?: number })

export type Step =
  /** One batch of commands. */
  | { readonly process: number; readonly request: readonly GeneratedCommand[] }
  | { readonly advanceMs: number }
  | { readonly isForeignRecordComplete: boolean }
  /** Sets the skew of a clock. */
  | { readonly clock: 'server' | 'process'; readonly skewMs: number }
  | 'inspect'

const selector = { name: fc.nat(2), requestIndex: fc.nat(4) }
/** TTLs that are mostly longer than the time steps, so that commands usually find their request. */
const durationMs = fc.constantFrom(1, 50, 250, 1000, 5000)
const options: fc.Arbitrary<RequestOptions> = fc.record(
  {
    weight: fc.constantFrom(1, 1, 2, 3, MAX_CAPACITY),
    capacity: fc.constantFrom(1, 3, 3, 3, 3, 3, 3, MAX_CAPACITY),
    ttlMs: durationMs,
    waiterTtlMs: durationMs,
    claimTimeoutMs: durationMs,
    blocking: fc.constantFrom(true, true, true, false),
    metadata: fc.constantFrom('a', '{"host":"ü\\n"}'),
    detached: fc.constant(true as const),
  },
  { requiredKeys: ['weight', 'capacity', 'ttlMs', 'waiterTtlMs', 'blocking'] },
)
const retainMs = fc.constantFrom(0, 0, 0, 80, 400)
const rarelyTrue = fc.constantFrom(false, false, false, false, true)
const acquire = fc.record({ op: fc.constant('acquire' as const), ...selector, options })
const otherCommand: fc.Arbitrary<GeneratedCommand> = fc.oneof(
  {
    weight: 5,
    arbitrary: fc.record({ op: fc.constant('renew' as const), ...selector, ttlMs: durationMs }),
  },
  {
    weight: 5,
    arbitrary: fc.record({
      op: fc.constant('release' as const),
      ...selector,
      retainMs,
      tombstone: rarelyTrue,
    }),
  },
  {
    weight: 1,
    arbitrary: fc.record({ op: fc.constant('forceRelease' as const), ...selector, retainMs }),
  },
)
const batchArbitrary = (command: fc.Arbitrary<GeneratedCommand>): fc.Arbitrary<Step> =>
  fc.record({ process: fc.nat(2), request: fc.array(command, { minLength: 1, maxLength: 6 }) })
const step: fc.Arbitrary<Step> = fc.oneof(
  { weight: 5, arbitrary: batchArbitrary(acquire) },
  { weight: 5, arbitrary: batchArbitrary(otherCommand) },
  { weight: 3, arbitrary: batchArbitrary(fc.oneof(acquire, otherCommand)) },
  { weight: 5, arbitrary: fc.record({ advanceMs: fc.constantFrom(1, 1, 1, 50, 100, 1000) }) },
  { weight: 3, arbitrary: fc.record({ isForeignRecordComplete: fc.boolean() }) },
  { weight: 1, arbitrary: fc.constant('inspect' as const) },
  {
    weight: 2,
    arbitrary: fc.record({
      clock: fc.constantFrom('server' as const, 'process' as const),
      // Skew stays below the five-minute tombstone TTL, because a server may expire a tombstone
      // slightly earlier than the reference.
      skewMs: fc.constantFrom(0, 0, 0, 30, 600, 2000, 120_000, -30, -600, -2000, -120_000),
    }),
  },
)

const ACQUIRE_FIRST: Step = {
  process: 0,
  request: [
    {
      op: 'acquire',
      name: 0,
      requestIndex: 0,
      options: { weight: 1, capacity: 1, ttlMs: 1000, waiterTtlMs: 1000, blocking: true },
    },
  ],
}

/** The server's clock jumps forward, back, and forward again, all within one lease. */
const THREE_CLOCK_JUMPS: readonly Step[] = [0, 2000, -2000, 0].flatMap((skewMs): Step[] => [
  { clock: 'server', skewMs },
  'inspect',
  ACQUIRE_FIRST,
])

/** @param open - Creates a backend whose server has no data for the test's lock names. */
export async function expectMatchesReference(
  open: () => Promise<SystemUnderTest> | SystemUnderTest,
  { runs = 300, examples = [] }: { runs?: number; examples?: readonly Step[][] } = {},
): Promise<void> {
  let run = 0
  const property = fc.property(
    fc.array(step, { minLength: 5, maxLength: 30, size: 'max' }),
    async (steps) => {
      const runner = new LockstepRunner(await open(), `run-${(run += 1)}`)
      for (const step of steps) await runner.runStep(step)
      await runner.end()
    },
  )
  await fc.assert(property, {
    numRuns: runs,
    examples: [THREE_CLOCK_JUMPS, ...examples].map((example): [Step[]] => [[...example]]),
  })
  expect(run).toBeGreaterThan(0)
}

/** Runs the reference and the backend in lockstep. */
class LockstepRunner {
  readonly #system: SystemUnderTest
  readonly #tables: Map<string, LockTable>
  readonly #fencingTokens = new Map<string, number>()
  readonly #wakeups: Wakeup[] = []
  #now = START_MS
  readonly #skewMs = { server: 0, process: 0 }

  constructor(system: SystemUnderTest, run: string) {
    const log = new LockTable()
    const names = ['a', 'b', 'c'].map((name) => `${run}:${name}`)
    this.#system = system
    this.#tables = new Map(names.map((name) => [name, system.isLog ? log : new LockTable()]))
  }

  async runStep(step: Step): Promise<void> {
    const now = await this.#setClock()
    if (step === 'inspect') return this.#compareQueues(now)
    // Processes that share a log also share the host's monotonic clock, which has no skew.
    if ('clock' in step)
      return void (this.#system.isLog || (this.#skewMs[step.clock] = step.skewMs))
    if ('advanceMs' in step) return void (this.#now += step.advanceMs)
    if ('isForeignRecordComplete' in step)
      return this.#writeForeignRecord(step.isForeignRecordComplete, now)
    const process = step.process % this.#system.backends.length
    await this.#executeBatch(
      process,
      step.request.map((generated) => this.#toCommand(process, generated)),
      now,
    )
  }

  async end(): Promise<void> {
    await this.#compareQueues(await this.#setClock())
    await Promise.all(this.#system.backends.map((backend) => backend.close()))
    await this.#system.end()
  }

  async #setClock(): Promise<ClockReading> {
    const [serverMs, clientWallMs] = [
      this.#now + this.#skewMs.server,
      this.#now + this.#skewMs.process,
    ]
    await this.#system.setClock(serverMs, clientWallMs)
    return {
      monotonicMs: serverMs,
      wallMs: serverMs,
      ...(this.#system.isLog ? {} : { clientWallMs }),
    }
  }

  async #executeBatch(
    process: number,
    commands: readonly QueueCommand[],
    now: ClockReading,
  ): Promise<void> {
    const pendingResults = Promise.all(this.#system.backends[process]!.execute<Command>(commands))
    for (const [name, [first]] of Map.groupBy(commands, getQueueName))
      this.#prune(name, now, first?.op === 'acquire' && !first.request.blocking)
    const expected = commands.map((command, index) => {
      const next = commands
        .slice(index + 1)
        .find((each) => getQueueName(each) === getQueueName(command))
      return this.#applyToReference(command, process, now, next)
    })
    for (const [index, result] of (await pendingResults).entries()) {
      assertSame(result, expected[index], commands[index]!)
      const command = commands[index]!
      const { fencingToken } = result as { readonly fencingToken?: number }
      if (command.op === 'acquire' && fencingToken !== undefined)
        this.#fencingTokens.set(command.request.ownerToken, fencingToken)
    }
    await this.#compareWakeups()
  }

  #applyToReference(
    command: QueueCommand,
    process: number,
    now: ClockReading,
    next: QueueCommand | undefined,
  ): unknown {
    const table = this.#tables.get(getQueueName(command))!
    const granted = [...table.newlyGrantedEntries]
    const outcome = table.apply(command, now, String(process))
    // An immediate grant is reported by the `acquire` result, not by an event.
    if (command.op === 'acquire' && !this.#system.isLog)
      table.newlyGrantedEntries.length = granted.length
    if (
      command.op === 'release' &&
      this.#system.omitsEventBeforeClaim &&
      next &&
      next.op !== 'forceRelease'
    ) {
      const { ownerToken } = next.op === 'acquire' ? next.request : next.ref
      const index = table.newlyGrantedEntries.findIndex(
        (each) => each.ownerToken === ownerToken && !granted.includes(each),
      )
      if (index >= 0) table.newlyGrantedEntries.splice(index, 1)
    }
    return outcome
  }

  /** Prunes expired requests, as a server does whenever it receives a command for the name. */
  #prune(name: string, now: ClockReading, isTry: boolean): void {
    const table = this.#tables.get(name)!
    if (this.#system.isLog) table.release({ name, ownerToken: 'nobody' }, now)
    else table.pruneAll(now, isTry)
  }

  #writeForeignRecord(isComplete: boolean, now: ClockReading): void {
    const [log] = this.#tables.values()
    if (!log || !this.#system.writeForeignRecord?.(isComplete)) return
    log.pruneAll(now)
    this.#collectWakeups()
    // The next segment starts from a snapshot of the table, which restarts the sweep over names.
    const copy = LockTable.load(log.dump())
    for (const name of this.#tables.keys()) this.#tables.set(name, copy)
  }

  async #compareQueues(now: ClockReading): Promise<void> {
    for (const backend of this.#system.backends) {
      const snapshots = await listAllQueues(backend, [...this.#tables.keys()][0]!.slice(0, -1))
      const expected = [...this.#tables].flatMap(([name, table]) => table.inspect(name, now) ?? [])
      assert.deepEqual(snapshots, expected)
    }
    await this.#compareWakeups()
  }

  /** Drains the reference's events, before later commands can cancel them. */
  #collectWakeups(): void {
    for (const table of this.#tables.values()) {
      for (const { name, fencingToken, owner } of [
        ...table.entriesToWake.splice(0),
        ...table.newlyGrantedEntries.splice(0),
      ])
        this.#wakeups.push({ name, fencingToken, owner })
      table.waitersWithNewPredecessor.length = 0
    }
  }

  async #compareWakeups(): Promise<void> {
    this.#collectWakeups()
    await this.#system.compareWakeups?.(this.#wakeups)
    this.#wakeups.length = 0
  }

  #toCommand(process: number, generated: GeneratedCommand): QueueCommand {
    const name = [...this.#tables.keys()][generated.name]!
    const ownRef = { name, ownerToken: `${name} ${process} ${generated.requestIndex}` }
    if (generated.op === 'acquire') {
      const weight = Math.min(generated.options.weight, generated.options.capacity)
      // Only a backend that detects process exit treats a detached request differently.
      const { detached, ...serverOptions } = generated.options
      // Such a backend also has no roll call.
      const { claimTimeoutMs, ...localOptions } = generated.options
      const requestOptions = this.#system.isLog ? localOptions : serverOptions
      return { op: 'acquire', request: { ...requestOptions, weight, ...ownRef } }
    }
    // Prefer an existing request of any process, because random tokens would rarely match one.
    const ownerTokens = listOwnerTokens(this.#tables.get(name)!, name)
    const ref: RequestRef =
      generated.requestIndex === 0 || ownerTokens.length === 0
        ? ownRef
        : { name, ownerToken: ownerTokens[generated.requestIndex % ownerTokens.length]! }
    switch (generated.op) {
      case 'renew':
        return { op: 'renew', ref, ttlMs: generated.ttlMs }
      case 'release':
        return {
          op: 'release',
          ref,
          retainMs: generated.retainMs,
          tombstone: generated.tombstone ?? false,
        }
      case 'forceRelease':
        return {
          op: 'forceRelease',
          name,
          fencingToken: this.#fencingTokens.get(ref.ownerToken) ?? 1,
          // The log of `file:` has no retention after a forced release.
          retainMs: this.#system.isLog ? 0 : (generated.retainMs ?? 0),
        }
    }
  }
}

function listOwnerTokens(table: LockTable, name: string): readonly string[] {
  return table.getQueue(name)?.entries.map(({ ownerToken }) => ownerToken) ?? []
}

/**
 * Compares a result with the reference's, ignoring `key` and `predecessor`. Any two `not-found`
 * results match: a server stores force releases apart from the queue, and may expire them at a
 * different time.
 */
function assertSame(
  result: CommandResult<Command>,
  expected: unknown,
  command: QueueCommand,
): void {
  const comparable =
    typeof result === 'object' && result
      ? { ...result, key: undefined, predecessor: undefined }
      : result
  const isNotFound = (value: unknown): boolean =>
    typeof value === 'object' && value !== null && 'status' in value && value.status === 'not-found'
  if (isNotFound(comparable) && isNotFound(expected)) return
  assert.deepEqual(
    JSON.parse(JSON.stringify(comparable)),
    JSON.parse(JSON.stringify(expected)),
    JSON.stringify(command),
  )
}

/** Registers the tests for behaviour under clock skew, which apply to every server. */
export function testClockSkew(
  open: () => Promise<SystemUnderTest> | SystemUnderTest,
  { hasRollCall = true } = {},
): void {
  describe.each([false, true])(
    'clock skew while a lock is held (with a waiter: %s)',
    (hasWaiter) => {
      const exclusive = {
        weight: MAX_CAPACITY,
        capacity: MAX_CAPACITY,
        ttlMs: 30_000,
        waiterTtlMs: 120_000,
        claimTimeoutMs: 6000,
        blocking: false,
      }
      const [holder, next, other] = ['holder', 'next', 'other'].map((id) => ({
        ...exclusive,
        name: 'clocks',
        ownerToken: id,
      })) as [LockRequest, LockRequest, LockRequest]

      /**
       * Sets up a lock that is held since `START_MS`. The returned `setTime` sets the time, and the
       * skew of the server's and the clients' clocks.
       */
      async function setUpHeldLock() {
        const { backends, setClock, end } = await open()
        const [backend] = backends as [Backend]
        onTestFinished(async () => {
          await backend.close()
          await end()
        })
        const ops = bindCommands(backend)
        const setTime = (elapsedMs: number, serverSkewMs = 0, processSkewMs = 0): Promise<void> =>
          setClock(
            START_MS + elapsedMs + serverSkewMs,
            START_MS + elapsedMs + processSkewMs,
            START_MS + elapsedMs,
          )
        await setTime(0)
        await ops.acquire(holder)
        if (hasWaiter)
          await ops.acquire({ ...exclusive, name: 'clocks', ownerToken: 'waiter', blocking: true })
        const isFree = async (request: LockRequest): Promise<boolean> => {
          const { status } = hasWaiter
            ? await ops.renew({ name: 'clocks', ownerToken: 'waiter' }, 30_000)
            : await ops.acquire(request)
          return status === 'held'
        }
        return { ...ops, setTime, isFree }
      }

      test.each([-HOUR_MS, -5000, 5000, HOUR_MS])(
        'when the clock of the server jumps by %i ms, a live holder keeps its lease, and a dead one does not',
        async (skewMs) => {
          const { setTime, isFree, renew } = await setUpHeldLock()
          await setTime(20_000, skewMs)
          expect(await isFree(next)).toBe(false)
          expect(await renew(holder, 30_000)).toMatchObject({ status: 'held' })
          await setTime(48_000, skewMs)
          expect(await isFree(next)).toBe(false)
          await setTime(51_000, skewMs)
          expect(await isFree(next)).toBe(true)
        },
      )

      test('a process whose clock has stopped waits one more lease for a dead holder', async () => {
        const { setTime, isFree } = await setUpHeldLock()
        await setTime(31_000, 0, -31_000)
        expect(await isFree(next)).toBe(false)
        await setTime(62_000, 0, -62_000)
        expect(await isFree(next)).toBe(true)
      })

      test('when the clock of the server was set back, the lock of a dead holder is granted after one more lease, even with only non-blocking acquires', async () => {
        const { setTime, isFree } = await setUpHeldLock()
        await setTime(20_000, -HOUR_MS)
        expect(await isFree(next)).toBe(false)
        await setTime(49_000, -HOUR_MS)
        expect(await isFree(next)).toBe(false)
        await setTime(51_000, -HOUR_MS)
        expect(await isFree(next)).toBe(true)
      })

      test('a process whose clock is an hour behind waits one more lease for a dead holder, even if its acquires alternate with others', async () => {
        const { setTime, isFree } = await setUpHeldLock()
        await setTime(31_000, 0, -HOUR_MS)
        expect(await isFree(other)).toBe(false)
        await setTime(50_000)
        expect(await isFree(next)).toBe(false)
        await setTime(61_500, 0, -HOUR_MS)
        expect(await isFree(other)).toBe(true)
      })

      test('the clock of a process ends no lease, and inspect changes nothing', async () => {
        const { setTime, isFree, inspect } = await setUpHeldLock()
        await setTime(20_000, 0, HOUR_MS)
        await inspect('clocks')
        expect(await isFree(next)).toBe(false)
        await setTime(29_999)
        expect(await isFree(next)).toBe(false)
        await setTime(30_000)
        expect(await isFree(next)).toBe(true)
      })

      test('a retained lock expires by the clock of the server, even if the clock of a process is behind', async () => {
        const { setTime, isFree, release } = await setUpHeldLock()
        await release(holder, 20_000)
        await setTime(19_000)
        expect(await isFree(next)).toBe(false)
        await setTime(20_000, 0, -10_000)
        expect(await isFree(next)).toBe(true)
      })

      test('a delayed renewal with a shorter TTL does not let a jump of the server clock end the lease', async () => {
        const { setTime, isFree, renew } = await setUpHeldLock()
        await setTime(10_000, 0, -10_000)
        await renew(holder, 1000)
        await setTime(25_000, HOUR_MS)
        expect(await isFree(next)).toBe(false)
        await setTime(31_000, HOUR_MS)
        expect(await isFree(next)).toBe(true)
      })

      test('a renewal with a shorter TTL after a jump of the server clock keeps the longer lease', async () => {
        const { setTime, isFree, renew } = await setUpHeldLock()
        await setTime(1000, 25_000)
        await renew(holder, 1000)
        for (const elapsedMs of [6000, 12_000, 29_000]) {
          await setTime(elapsedMs, 25_000)
          expect(await isFree(next)).toBe(false)
        }
        await setTime(31_000, 25_000)
        expect(await isFree(next)).toBe(true)
      })

      test('a request that was delayed in flight shortens no lease', async () => {
        const { setTime, isFree, renew } = await setUpHeldLock()
        await setTime(10_000)
        await renew(holder, 30_000)
        // This renewal was sent before the previous one, but arrives after it.
        await setTime(10_100, 0, -10_000)
        await renew(holder, 30_000)
        await setTime(30_000, HOUR_MS)
        expect(await isFree(next)).toBe(false)
      })
    },
  )

  test('waiters that died with their holder delay the next one only without a roll call, and once', async () => {
    const { backends, setClock, end } = await open()
    const [backend] = backends as [Backend]
    onTestFinished(async () => {
      await backend.close()
      await end()
    })
    const { acquire, renew } = bindCommands(backend)
    const requestOptions = {
      name: 'dead',
      weight: MAX_CAPACITY,
      capacity: MAX_CAPACITY,
      ttlMs: 30_000,
      waiterTtlMs: 120_000,
      claimTimeoutMs: 6000,
    }
    await setClock(START_MS, START_MS, START_MS)
    for (let index = 0; index < 10; index += 1)
      await acquire({ ...requestOptions, ownerToken: `dead ${index}`, blocking: true })
    await acquire({ ...requestOptions, ownerToken: 'alive', blocking: true })
    let grantedAtMs = -1
    for (let elapsedMs = 0; grantedAtMs < 0 && elapsedMs < 120_000; elapsedMs += 2000) {
      await setClock(START_MS + elapsedMs, START_MS + elapsedMs, START_MS + elapsedMs)
      if ((await renew({ name: 'dead', ownerToken: 'alive' }, 30_000)).status === 'held')
        grantedAtMs = elapsedMs
    }
    // Without a roll call, the first of them is promoted, and the others expire meanwhile.
    expect(grantedAtMs).toBe(hasRollCall ? 30_000 : 38_000)
  })
}
