/**
 * The tests that every guard must pass. They access a versioned value in the guard's store.
 *
 * Accesses are recorded in the order in which the store applied them, and the fenced-register
 * checker verifies that history.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import fc from 'fast-check'
import { expect, test } from 'vitest'
import type { Holder } from '../../../src/fencing/index.ts'
import { fencedRegister } from '../../../harness/history/checkers/fenced-register.ts'
import type { Access } from '../../../harness/history/history.ts'
import { buildHistory } from '../../../harness/history/history.ts'

/** The result of an accepted access, and its position in the order of all accesses. */
export interface Found {
  readonly version: number
  readonly order: number
}

/** A value protected by a guard. Each call is a separate access to the same store. */
export interface Cell {
  read(holder: Holder): Promise<Found>
  write(holder: Holder, version: number): Promise<Found>
}

type Kind = 'exclusive' | 'shared'

/** Guards that share a server get different names. */
let cells = 0

/** @param open - Returns an unused cell that is protected by the lock `name`. */
export function everyGuard(open: (name: string) => Promise<Cell>, { runs = 40 } = {}): void {
  const fresh = async (): Promise<Story> => {
    const name = `cell:${(cells += 1)}`
    return new Story(name, await open(name))
  }

  test('lets in whom the rule lets in, and nobody else', async () => {
    // Mix one-digit and two-digit tokens, which a string comparison would order incorrectly.
    const visits = fc.array(
      fc.record({ fencingToken: fc.integer({ min: 7, max: 12 }), shared: fc.boolean() }),
      {
        minLength: 1,
        maxLength: 12,
      },
    )
    await fc.assert(
      fc.asyncProperty(visits, async (list) => {
        const story = await fresh()
        const accepted: { fencingToken: number; mode: Kind }[] = []
        for (const { fencingToken, shared } of list) {
          const mode = shared ? 'shared' : 'exclusive'
          const may = isAcceptedByRule(accepted, fencingToken, mode)
          expect(await story.read(story.holder(fencingToken, mode)), JSON.stringify(list)).toBe(may)
          if (may) accepted.push({ fencingToken, mode })
        }
      }),
      { numRuns: runs },
    )
  })

  test('fences of today are told apart to the last digit', async () => {
    const story = await fresh()
    const fencingToken = 2 ** 53 - 2
    expect(await story.write(story.holder(fencingToken))).toBe(true)
    expect(await story.read(story.holder(fencingToken + 1))).toBe(true)
    expect(await story.write(story.holder(fencingToken))).toBe(false)
    expect(story.refusals.at(-1)).toMatchObject({
      fencingToken: BigInt(fencingToken),
      latestToken: BigInt(fencingToken + 1),
    })
  })

  test('a holder that wakes up late can neither read nor write', async () => {
    const story = await fresh()
    const [a, b] = [story.holder(1), story.holder(2)]
    expect(await story.read(a)).toBe(true)
    expect(await story.read(b)).toBe(true)
    expect(await story.write(b)).toBe(true)
    expect(await story.write(a)).toBe(false)
    expect(await story.read(a)).toBe(false)
    expect(story.refusals).toHaveLength(2)
    for (const error of story.refusals) {
      expect(error).toMatchObject({
        name: 'StaleFencingTokenError',
        code: 'STALE_FENCING_TOKEN',
        lockName: story.name,
        fencingToken: 1n,
        latestToken: 2n,
      })
    }
    expect((await story.cell.read(b)).version).toBe(1)
    expect(story.violations()).toEqual([])
  })

  test('a refused access changes nothing, also not for those who come later', async () => {
    const story = await fresh()
    expect(await story.write(story.holder(5))).toBe(true)
    expect(await story.write(story.holder(3))).toBe(false)
    expect(await story.read(story.holder(4, 'shared'))).toBe(false)
    expect(await story.write(story.holder(5))).toBe(true)
    // The refused write had version 2.
    expect((await story.cell.read(story.holder(5))).version).toBe(3)
  })

  test('what is remembered of one name says nothing about another', async () => {
    const [one, other] = [await fresh(), await fresh()]
    expect(await one.write(one.holder(9))).toBe(true)
    expect(await other.write(other.holder(1))).toBe(true)
  })

  test('tokens are tracked by the full name, wherever the prefix ends', async () => {
    const story = await fresh()
    const { name } = story
    const split = { prefix: name.slice(0, 2), name: name.slice(2) }
    expect(await story.write({ ...story.holder(2), ...split })).toBe(true)
    expect(await story.write(story.holder(1))).toBe(false)
    expect(await story.write(story.holder(3))).toBe(true)
    expect(await story.write({ ...story.holder(2), ...split })).toBe(false)
  })

  test('of many that all believe to hold, no update is lost', async () => {
    const story = await fresh()
    let fencingTokens = 0
    const believer = async (): Promise<void> => {
      for (let turn = 0; turn < 12; turn += 1) {
        const holder = story.holder(
          (fencingTokens += 1),
          fencingTokens % 5 === 0 ? 'shared' : 'exclusive',
        )
        if (!(await story.read(holder))) continue
        await sleep(fencingTokens % 3)
        if (holder.mode === 'exclusive') await story.write(holder)
      }
    }
    await Promise.all(Array.from({ length: 8 }, believer))
    const last = story.holder(fencingTokens + 1)
    expect(await story.read(last)).toBe(true)
    expect(await story.write(last)).toBe(true)
    expect(story.refusals.length).toBeGreaterThan(0)
    expect(story.writes).toBeGreaterThan(1)
    expect(story.violations()).toEqual([])
  })
}

/** The reference for the token rule, computed from all accepted accesses without stored state. */
function isAcceptedByRule(
  accepted: readonly { fencingToken: number; mode: Kind }[],
  fencingToken: number,
  mode: Kind,
): boolean {
  const largest = (list: readonly { fencingToken: number }[]): number =>
    Math.max(0, ...list.map((each) => each.fencingToken))
  const x = largest(accepted.filter((each) => each.mode === 'exclusive'))
  const s = largest(accepted)
  return mode === 'exclusive' ? fencingToken >= s : fencingToken >= x
}

/** All accesses to one cell, and their outcomes. */
class Story {
  readonly name: string
  readonly cell: Cell
  readonly refusals: Error[] = []
  writes = 0
  readonly #accesses: { order: number; access: Access }[] = []
  /** The version that each hold has read. */
  readonly #bases = new Map<string, number>()
  #versions = 0

  constructor(name: string, cell: Cell) {
    this.name = name
    this.cell = cell
  }

  holder(fencingToken: number, mode: Kind = 'exclusive'): Holder {
    return { prefix: '', name: this.name, fencingToken: BigInt(fencingToken), mode }
  }

  read(holder: Holder): Promise<boolean> {
    return this.#try(holder, 'read', () => this.cell.read(holder))
  }

  async write(holder: Holder): Promise<boolean> {
    const puts = (this.#versions += 1)
    const written = await this.#try(holder, 'write', () => this.cell.write(holder, puts), puts)
    if (written) this.writes += 1
    return written
  }

  violations(): string[] {
    const accesses = this.#accesses.sort((a, b) => a.order - b.order).map(({ access }) => access)
    return fencedRegister(buildHistory(accesses), new Set([this.name])).map(({ text }) => text)
  }

  /**
   * Records an access. Only accepted ones have a position in the store's order; `everyGuard` checks
   * rejections individually.
   */
  async #try(
    holder: Holder,
    op: Access['op'],
    go: () => Promise<Found>,
    newVersion?: number,
  ): Promise<boolean> {
    const hold = `${holder.fencingToken} ${holder.mode}`
    try {
      const { version, order } = await go()
      const baseVersion = newVersion === undefined ? undefined : (this.#bases.get(hold) ?? 0)
      const about = {
        register: this.name,
        hold,
        fencingToken: Number(holder.fencingToken),
        mode: holder.mode as Kind,
      }
      const access: Access = {
        kind: 'access',
        at: order,
        process: 'p',
        ...about,
        op,
        accepted: true,
        version,
        newVersion,
        baseVersion,
      }
      this.#accesses.push({ order, access })
      this.#bases.set(hold, newVersion ?? version)
      return true
    } catch (error) {
      if ((error as { code?: string }).code !== 'STALE_FENCING_TOKEN') throw error
      this.refusals.push(error as Error)
      return false
    }
  }
}
