/**
 * The tests that every guard must pass. They access a versioned value in the guard's store.
 *
 * Accesses are recorded in the order in which the store applied them, and the fenced-register
 * checker verifies that history.
 */

import { setTimeout as sleep } from 'node:timers/promises'
import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import type { Holder } from '../../../src/fencing/index.ts'
import type { MultiLease } from '../../../src/index.ts'
import { fencedRegister } from '../../harness/history/checkers/fenced-register.ts'
import { type Access, buildHistory } from '../../harness/history/history.ts'

/** The result of an accepted access, and its position in the order of all accesses. */
export interface AccessResult {
  readonly version: number
  readonly order: number
}

/** A value protected by a guard. Each call is a separate access to the same store. */
export interface Register {
  read(holder: Holder): Promise<AccessResult>
  write(holder: Holder, version: number): Promise<AccessResult>
}

type Mode = 'exclusive' | 'shared'

/** Guards that share a server get different names. */
let registerCount = 0

/** @param open - Returns an unused register that is protected by the lock `name`. */
export function testGuard(open: (name: string) => Promise<Register>, { runs = 40 } = {}): void {
  const createHistory = async (): Promise<RegisterHistory> => {
    const name = `cell:${(registerCount += 1)}`
    return new RegisterHistory(name, await open(name))
  }

  test('accepts exactly the accesses that the token rule accepts', async () => {
    // Mix one-digit and two-digit tokens, which a string comparison would order incorrectly.
    const accessesArbitrary = fc.array(
      fc.record({ fencingToken: fc.integer({ min: 7, max: 12 }), shared: fc.boolean() }),
      {
        minLength: 1,
        maxLength: 12,
      },
    )
    await fc.assert(
      fc.property(accessesArbitrary, async (sequence) => {
        const history = await createHistory()
        const accepted: { fencingToken: number; mode: Mode }[] = []
        for (const { fencingToken, shared } of sequence) {
          const mode = shared ? 'shared' : 'exclusive'
          const isAccepted = fencingToken >= getMinAcceptedToken(accepted, mode)
          expect(
            await history.read(history.holder(fencingToken, mode)),
            JSON.stringify(sequence),
          ).toBe(isAccepted)
          if (isAccepted) accepted.push({ fencingToken, mode })
        }
      }),
      { numRuns: runs },
    )
  })

  test('large fencing tokens are compared to the last digit', async () => {
    const history = await createHistory()
    const fencingToken = 2 ** 53 - 2
    expect(await history.write(history.holder(fencingToken))).toBe(true)
    expect(await history.read(history.holder(fencingToken + 1))).toBe(true)
    expect(await history.write(history.holder(fencingToken))).toBe(false)
    expect(history.rejections.at(-1)).toMatchObject({
      fencingToken: BigInt(fencingToken),
      latestToken: BigInt(fencingToken + 1),
    })
  })

  test('a stale holder can neither read nor write', async () => {
    const history = await createHistory()
    const [stale, current] = [history.holder(1), history.holder(2)]
    expect(await history.read(stale)).toBe(true)
    expect(await history.read(current)).toBe(true)
    expect(await history.write(current)).toBe(true)
    expect(await history.write(stale)).toBe(false)
    expect(await history.read(stale)).toBe(false)
    expect(history.rejections).toHaveLength(2)
    for (const error of history.rejections) {
      expect(error).toMatchObject({
        name: 'StaleFencingTokenError',
        code: 'STALE_FENCING_TOKEN',
        lockName: history.name,
        fencingToken: 1n,
        latestToken: 2n,
      })
    }
    expect((await history.register.read(current)).version).toBe(1)
    expect(history.findViolations()).toEqual([])
  })

  test('a rejected access changes neither the value nor the stored tokens', async () => {
    const history = await createHistory()
    expect(await history.write(history.holder(5))).toBe(true)
    expect(await history.write(history.holder(3))).toBe(false)
    expect(await history.read(history.holder(4, 'shared'))).toBe(false)
    expect(await history.write(history.holder(5))).toBe(true)
    // The rejected write had version 2.
    expect((await history.register.read(history.holder(5))).version).toBe(3)
  })

  test('the tokens of one name do not affect another', async () => {
    const [first, second] = [await createHistory(), await createHistory()]
    expect(await first.write(first.holder(9))).toBe(true)
    expect(await second.write(second.holder(1))).toBe(true)
  })

  test('tokens are tracked by the full name, wherever the prefix ends', async () => {
    const history = await createHistory()
    const { name } = history
    const split = { prefix: name.slice(0, 2), name: name.slice(2) }
    expect(await history.write({ ...history.holder(2), ...split })).toBe(true)
    expect(await history.write(history.holder(1))).toBe(false)
    expect(await history.write(history.holder(3))).toBe(true)
    expect(await history.write({ ...history.holder(2), ...split })).toBe(false)
  })

  test('no update is lost among many clients that all believe they hold the lock', async () => {
    const history = await createHistory()
    let lastToken = 0
    const runClient = async (): Promise<void> => {
      for (let round = 0; round < 12; round += 1) {
        const holder = history.holder(
          (lastToken += 1),
          lastToken % 5 === 0 ? 'shared' : 'exclusive',
        )
        if (!(await history.read(holder))) continue
        await sleep(lastToken % 3)
        if (holder.mode === 'exclusive') await history.write(holder)
      }
    }
    await Promise.all(Array.from({ length: 8 }, runClient))
    const last = history.holder(lastToken + 1)
    expect(await history.read(last)).toBe(true)
    expect(await history.write(last)).toBe(true)
    expect(history.rejections.length).toBeGreaterThan(0)
    expect(history.writeCount).toBeGreaterThan(1)
    expect(history.findViolations()).toEqual([])
  })
}

/** Sorted as a guard checks them. A text collation would treat all of them as one name. */
const NAMES = ['A', 'a', 'a ', 'ä']
const MODES = ['exclusive', 'shared'] as const

/** The names of one lease, each with a token and a mode of its own. */
const leaseArbitrary = fc.uniqueArray(
  fc.record({
    name: fc.constantFrom(...NAMES),
    fencingToken: fc.integer({ min: 2, max: 8 }),
    mode: fc.constantFrom(...MODES),
  }),
  { minLength: 1, maxLength: 3, selector: ({ name }) => name },
)

/**
 * Compares a guard with the token rule, for leases on overlapping sets of names.
 *
 * @param access - Passes the guard with this lease, and commits.
 */
export function testSeveralNames(
  access: (lease: MultiLease) => Promise<unknown>,
  { runs = 5 } = {},
): void {
  test('leases on several names follow the token rule, and a rejected one stores no token', () =>
    fc.assert(
      fc.property(fc.array(leaseArbitrary, { minLength: 10, maxLength: 10 }), async (drawn) => {
        const prefix = `{several:${(registerCount += 1)}}`
        // The tokens drift upwards, or nearly all later leases would be stale.
        const leases = drawn.map((parts, index) =>
          parts.map((part) => ({ ...part, fencingToken: part.fencingToken + index })),
        )
        // The rejections of the smallest token reveal both stored tokens of each name.
        const probes = NAMES.flatMap((name) =>
          MODES.map((mode) => [{ name, mode, fencingToken: 1 }]),
        )
        const accepted: (typeof leases)[number] = []
        for (const parts of [...leases, ...probes]) {
          const firstStale = NAMES.flatMap((name) => parts.filter((part) => part.name === name))
            .map(({ name, fencingToken, mode }) => {
              const earlier = accepted.filter((part) => part.name === name)
              return {
                code: 'STALE_FENCING_TOKEN',
                lockName: name,
                fencingToken: BigInt(fencingToken),
                latestToken: BigInt(getMinAcceptedToken(earlier, mode)),
              }
            })
            .find(({ fencingToken, latestToken }) => fencingToken < latestToken)
          const holders = parts.map((part) => ({
            ...part,
            prefix,
            fencingToken: BigInt(part.fencingToken),
          }))
          const outcome = await access(toMultiLease(prefix, holders)).then(
            () => ({ code: 'accepted' }),
            (error: unknown) => error,
          )
          expect(outcome).toMatchObject(firstStale ?? { code: 'accepted' })
          if (!firstStale) accepted.push(...parts)
        }
      }),
      { numRuns: runs },
    ))
}

/** Returns what a guard reads of a lease, because the tokens of a real one cannot be chosen. */
function toMultiLease(prefix: string, holders: readonly Holder[]): MultiLease {
  const parts = holders.map((holder) => ({ ...holder, heldLock: {} }))
  return { prefix, names: holders.map(({ name }) => name), parts } as unknown as MultiLease
}

/** The reference for the token rule, computed from all accepted accesses without stored state. */
function getMinAcceptedToken(
  accepted: readonly { fencingToken: number; mode: Mode }[],
  mode: Mode,
): number {
  const largest = (accesses: readonly { fencingToken: number }[]): number =>
    Math.max(0, ...accesses.map((access) => access.fencingToken))
  const largestExclusive = largest(accepted.filter((access) => access.mode === 'exclusive'))
  const largestOfAll = largest(accepted)
  return mode === 'exclusive' ? largestOfAll : largestExclusive
}

/** The history of all accesses to one register, with their outcomes. */
class RegisterHistory {
  readonly name: string
  readonly register: Register
  readonly rejections: Error[] = []
  writeCount = 0
  readonly #accesses: { order: number; access: Access }[] = []
  /** The version that each hold has read. */
  readonly #versionsRead = new Map<string, number>()
  #lastVersion = 0

  constructor(name: string, register: Register) {
    this.name = name
    this.register = register
  }

  holder(fencingToken: number, mode: Mode = 'exclusive'): Holder {
    return { prefix: '', name: this.name, fencingToken: BigInt(fencingToken), mode }
  }

  read(holder: Holder): Promise<boolean> {
    return this.#record(holder, 'read', () => this.register.read(holder))
  }

  async write(holder: Holder): Promise<boolean> {
    const newVersion = (this.#lastVersion += 1)
    const isWritten = await this.#record(
      holder,
      'write',
      () => this.register.write(holder, newVersion),
      newVersion,
    )
    if (isWritten) this.writeCount += 1
    return isWritten
  }

  findViolations(): string[] {
    const accesses = this.#accesses
      .sort((stale, current) => stale.order - current.order)
      .map(({ access }) => access)
    return fencedRegister(buildHistory(accesses), new Set([this.name])).map(({ text }) => text)
  }

  /**
   * Records an access. Only accepted ones have a position in the store's order; `testGuard` checks
   * rejections individually.
   */
  async #record(
    holder: Holder,
    op: Access['op'],
    perform: () => Promise<AccessResult>,
    newVersion?: number,
  ): Promise<boolean> {
    const hold = `${holder.fencingToken} ${holder.mode}`
    try {
      const { version, order } = await perform()
      const baseVersion = newVersion === undefined ? undefined : (this.#versionsRead.get(hold) ?? 0)
      const identity = {
        register: this.name,
        hold,
        fencingToken: Number(holder.fencingToken),
        mode: holder.mode as Mode,
      }
      const access: Access = {
        kind: 'access',
        at: order,
        process: 'p',
        ...identity,
        op,
        accepted: true,
        version,
        newVersion,
        baseVersion,
      }
      this.#accesses.push({ order, access })
      this.#versionsRead.set(hold, newVersion ?? version)
      return true
    } catch (error) {
      if ((error as { code?: string }).code !== 'STALE_FENCING_TOKEN') throw error
      this.rejections.push(error as Error)
      return false
    }
  }
}
