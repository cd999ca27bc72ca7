/** Compares a compare-and-swap store with a map, for writes that differ in every field. */

import assert from 'node:assert/strict'
import * as fc from 'fast-check'
import type { PooledStore } from '../../../src/store/pooled-store.ts'
import type { WriteRequest } from '../../../src/store/store.ts'

const HOUR_MS = 3_600_000

type DocumentFields = Pick<WriteRequest, 'name' | 'version' | 'value' | 'summary'>

export interface StoreUnderTest {
  readonly store: PooledStore
  /** Reads the documents whose names start with `prefix` from the server, without the store. */
  dump(prefix: string): Promise<readonly (DocumentFields & { readonly expiresAt: number })[]>
}

/** A collation would confuse some of these, and UTF-8 and UTF-16 order the last two differently. */
const NAME_ENDINGS = ['a', 'A', 'a ', 'ä', `'"$?\\`, 'ｚ', '🔒']

const write = fc.record({
  expects: fc.constantFrom('current', 'current', 'current', 'current', 'stale', 'absent'),
  isLate: fc.constantFrom(false, false, false, false, true),
  value: fc.string({ minLength: 1 }),
  summary: fc.string(),
  // Whole hours, so that the duration of the test cannot change the outcome.
  ttlHours: fc.integer({ min: 1, max: 2000 }),
})
type Write = typeof write extends fc.Arbitrary<infer T> ? T : never
/** A write, or none, for each name. */
type Round = readonly (Write | null)[]

type Send = <T, Result>(
  items: readonly T[],
  send: (item: T) => Promise<Result>,
) => Promise<Result[]>

/** A store with batches combines the calls of one tick. */
const sendTogether: Send = (items, send) => Promise.all(items.map((item) => send(item)))
const sendOneByOne: Send = async (items, send) => {
  const results = []
  for (const item of items) results.push(await send(item))
  return results
}

let runCount = 0

/** Checks that calls have the same results and effects, whether sent together or one by one. */
export async function expectStoreMatchesMap(
  subject: StoreUnderTest,
  { nameCount, runs }: { nameCount: number; runs: number },
): Promise<void> {
  const round = fc.array(fc.option(write, { freq: 8 }), {
    minLength: nameCount,
    maxLength: nameCount,
  })
  const property = fc.property(fc.tuple(round, round, round), async (rounds) => {
    for (const send of [sendTogether, sendOneByOne]) await runRounds(subject, rounds, send)
  })
  // Shrinking would take minutes on a real server, and the difference names the document.
  await fc.assert(property, { numRuns: runs, plugins: [fc.unbiased()], endOnFailure: true })
}

async function runRounds(
  subject: StoreUnderTest,
  rounds: readonly Round[],
  send: Send,
): Promise<void> {
  const { store } = subject
  const prefix = `reference-${(runCount += 1)}:`
  const { length } = NAME_ENDINGS
  const names = rounds[0]!.map(
    (_, index) => `${prefix}${Math.floor(index / length)}${NAME_ENDINGS[index % length]}`,
  )
  const expected = new Map<string, DocumentFields & { ttlHours: number }>()
  const staleVersions = new Map<string, string>()

  for (const [roundIndex, round] of rounds.entries()) {
    const reads = await send(names, (name) => store.read(name))
    assert.deepEqual(
      reads.map(({ value }) => value),
      names.map((name) => expected.get(name)?.value ?? ''),
    )

    const writes = round.flatMap((drawn, index) => {
      if (!drawn) return []
      const { expects, isLate, ttlHours, value, summary } = drawn
      const name = names[index]!
      const { version: current, nowMs } = reads[index]!
      const expectedVersion = {
        current,
        stale: staleVersions.get(name) ?? 'unknown 1',
        absent: '',
      }[expects]
      const missesDeadline = isLate && store.checksDeadline && expectedVersion !== ''
      const document = { name, version: `${roundIndex}-${index}`, value, summary }
      const isWritten = expectedVersion === current && !missesDeadline
      if (isWritten) expected.set(name, { ...document, ttlHours })
      if (isWritten && current !== '') staleVersions.set(name, current)
      const request = {
        ...document,
        expectedVersion,
        ttlMs: ttlHours * HOUR_MS,
        deleteAt: Math.ceil(nowMs) + (ttlHours + 24) * HOUR_MS,
        deadlineAt: missesDeadline ? nowMs - HOUR_MS : undefined,
      }
      return { request, isWritten }
    })
    // Inserts and updates take turns, because a store may report their deadlock as a conflict.
    for (const group of Map.groupBy(
      writes,
      ({ request }) => request.expectedVersion === '',
    ).values())
      await send(group, async ({ request, isWritten }) =>
        assert.equal(await store.compareAndSet(request), isWritten, JSON.stringify(request)),
      )

    const stored = (await subject.dump(prefix)).map(({ expiresAt, ...document }) => {
      const ttlHours = Math.round((expiresAt - Date.now()) / HOUR_MS)
      return [document.name, { ...document, ttlHours }] as const
    })
    assert.deepEqual(new Map(stored), expected)
  }

  const summaries = await store.readSummaries?.(names)
  if (!summaries) return
  for (const name of names) assert.equal(summaries.get(name)?.summary, expected.get(name)?.summary)
}
