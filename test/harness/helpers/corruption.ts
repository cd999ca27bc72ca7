/** Corrupts replies, and runs a workload in which only results and holdfast's errors may occur. */

import { inspect } from 'node:util'
import { expect } from 'vitest'
import { HoldfastError } from '../../../src/errors/errors.ts'
import type { Locks } from '../../../src/locks.ts'

export type Random = () => number

export function pick<T>(random: Random, items: readonly T[]): T {
  return items[Math.floor(random() * items.length)]!
}

/** Strings that break parsers and patterns, or that an error mapping looks for. */
export const HOSTILE_STRINGS: readonly string[] = [
  ...['', '%', 'disk is 100% full', '%ff%0', '%C3%A9', '\0', '\ud800', '[', '{}', 'null', '[null]'],
  ...['__proto__', 'NaN', '1e999', '0x', '$&', 'x'.repeat(2000), 'NOSCRIPT', 'OOM ', 'MOVED x'],
  ...['HOLDFASTVERSION 9 1', 'certificate', 'etcdserver: no leader', 'error', 'held', 'waiting'],
]

function createGarbage(random: Random): unknown {
  const numbers = [0, -1, 0.5, 2 ** 53, 1e300, NaN]
  // JSON can produce an object that no operator can convert to a string or a number.
  const unconvertible = [{ toString: 1 }]
  const others: unknown[] = [undefined, null, true, [], [null], {}]
  return pick(
    random,
    pick<readonly unknown[]>(random, [HOSTILE_STRINGS, numbers, others, unconvertible]),
  )
}

/** Returns a copy in which one byte is changed, or a part is missing. */
export function corruptBytes(bytes: Buffer, random: Random): Buffer {
  const index = Math.floor(random() * bytes.length)
  const middle = pick(random, [[], [0], [0xff], [random() * 256]])
  const rest = random() < 0.2 ? [] : [bytes.subarray(index + 1)]
  return Buffer.concat([bytes.subarray(0, index), Buffer.from(middle), ...rest])
}

/** Returns a copy in which one part is wrong, missing or repeated, even inside a string of JSON. */
export function corrupt(value: unknown, random: Random): unknown {
  if (random() < 0.15) return createGarbage(random)
  if (Buffer.isBuffer(value)) return Buffer.from(corruptText(value.toString(), random))
  if (typeof value === 'string') return corruptText(value, random)
  const entries = typeof value === 'object' && value !== null ? Object.entries(value) : []
  if (entries.length === 0) return createGarbage(random)
  const index = Math.floor(random() * entries.length)
  const entry = entries[index]!
  const changed = [entry[0], corrupt(entry[1], random)] as typeof entry
  entries.splice(index, 1, ...(random() < 0.15 ? pick(random, [[], [entry, entry]]) : [changed]))
  return Array.isArray(value) ? entries.map(([, item]) => item) : Object.fromEntries(entries)
}

function corruptText(text: string, random: Random): string {
  try {
    if (random() < 0.9) return JSON.stringify(corrupt(JSON.parse(text), random)) ?? ''
  } catch {
    // The text is not JSON.
  }
  return corruptBytes(Buffer.from(text), random).toString()
}

/** Calls each kind of operation concurrently. Vitest fails the run for any uncaught exception. */
export async function expectResultsOrHoldfastErrors(locks: Locks, wait: number): Promise<void> {
  const list = async (): Promise<unknown> => (await Array.fromAsync(locks.admin.list())).length
  const useDetachedLease = async (): Promise<unknown> => {
    const { token } = await locks.acquire('b', { detached: true, ttl: '10s', wait })
    await locks.renew('b', token, '10s')
    return locks.release('b', token)
  }
  const inspectAndForceRelease = async (): Promise<unknown> => {
    const holder = (await locks.admin.inspect('a'))?.holders[0]
    return holder && locks.admin.forceRelease('a', holder.fencingToken)
  }
  await expectOnlyHoldfastErrors([
    ...[1, 2, 3].map(() =>
      locks.run('a', { wait }, () => Promise.all([locks.admin.inspect('a'), list()])),
    ),
    locks.run('a', { wait: 0 }, () => {}),
    locks.semaphore('c', 2).run({ wait }, () => {}),
    useDetachedLease(),
    inspectAndForceRelease(),
    locks.admin.inspectJob('a'),
    locks.ping(),
    locks.admin.diagnose(),
  ])
}

export async function expectOnlyHoldfastErrors(calls: readonly Promise<unknown>[]): Promise<void> {
  const outcomes = await Promise.allSettled(calls)
  const errors = outcomes.flatMap((outcome) =>
    outcome.status === 'rejected' ? [outcome.reason] : [],
  )
  expect(errors.filter((error) => !(error instanceof HoldfastError)).map(formatError)).toEqual([])
}

function formatError(error: unknown): string {
  return inspect(error).slice(0, 600)
}
