/** The tests that every built-in compare-and-swap store must pass with its batches. */

import { expect, onTestFinished, test, vi } from 'vitest'
import type { Backend, RenewResult } from '../../../src/contract.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import type { WriteRequest } from '../../../src/store/store.ts'
import { acquireEach } from './acquire-each.ts'

export interface BatchingServer {
  /** Returns a connected backend. Its request timeout defaults to a minute. */
  openBackend(timeoutMs?: number): Promise<Backend>
  /** Returns how many reads and writes of locks the server has received. */
  countRequests(): Promise<number>
  /** Locks a document in a transaction. Returns a function that ends the transaction. */
  lockDocument(name: string): Promise<() => Promise<unknown>>
  /** Sends one batch of writes, and returns the outcome of each. */
  writeBatch(requests: readonly WriteRequest[]): Promise<boolean[]>
}

const OWNER = { ownerToken: 'owner' }

const createNames = (prefix: string, count: number): string[] =>
  Array.from({ length: count }, (_, index) => `${prefix}-${index}`)

export async function holdEach(backend: Backend, prefix: string, count: number): Promise<string[]> {
  const results = await Promise.all(acquireEach(backend, prefix, count, OWNER))
  expect(results.filter(({ status }) => status !== 'held')).toEqual([])
  return createNames(prefix, count)
}

export function renewEach(backend: Backend, names: string[]): readonly Promise<RenewResult>[] {
  return backend.execute(
    names.map((name) => ({ op: 'renew', ref: { name, ...OWNER }, ttlMs: 600_000 }) as const),
  )
}

export function releaseEach(backend: Backend, names: string[]): readonly Promise<boolean>[] {
  return backend.execute(
    names.map((name) => ({ op: 'release', ref: { name, ...OWNER }, retainMs: 0 }) as const),
  )
}

export function testBatching(server: BatchingServer): void {
  test('200 names are acquired, renewed and released with far fewer requests', async () => {
    // MySQL starts a cleanup at random. It locks an empty table, so a batch would be repeated alone.
    const random = vi.spyOn(realRuntime, 'random').mockReturnValue(0.99)
    onTestFinished(() => random.mockRestore())
    // The writes of a batch that exceeds its time limit are repeated alone. That limit follows the
    // request timeout, and must outlast a stall of the server on a busy machine.
    const backend = await server.openBackend(600_000)
    const countBefore = await server.countRequests()
    const names = await holdEach(backend, 'mäny\'"$?', 200)
    const renewals = await Promise.all(renewEach(backend, names))
    expect(renewals.filter(({ status }) => status !== 'held')).toEqual([])
    expect(await Promise.all(releaseEach(backend, names))).not.toContain(false)
    // Unbatched, these are 800 requests. Batched, they are 16, and more after a missed deadline.
    expect((await server.countRequests()) - countBefore).toBeLessThan(100)
  })

  test('in a batch that is partly applied, each name gets its own outcome', async () => {
    const [backend, otherBackend] = [await server.openBackend(), await server.openBackend()]
    const names = await holdEach(backend, 'partial', 50)
    const removed = names.filter((_, index) => index % 7 === 2)
    await Promise.all(releaseEach(otherBackend, removed))
    const renewals = await Promise.all(renewEach(backend, names))
    expect(names.filter((_, index) => renewals[index]?.status !== 'held')).toEqual(removed)
  })

  test('the server checks the version and the deadline of each write of a batch', async () => {
    const backend = await server.openBackend()
    await holdEach(backend, 'create the table', 1)
    const write = (name: string, overrides: Partial<WriteRequest>): WriteRequest => ({
      ...{ name: `checked-${name}`, expectedVersion: 'first', version: 'second' },
      ...{ value: '$value', summary: '', ttlMs: 1000, deleteAt: Infinity, ...overrides },
    })
    const names = ['a', 'b', 'c', 'd']
    await server.writeBatch(
      names.map((name) => write(name, { expectedVersion: '', version: 'first' })),
    )
    const results = await server.writeBatch([
      write('a', { deadlineAt: Date.now() + 600_000 }),
      write('b', { deadlineAt: Date.now() - 1000 }),
      write('c', { expectedVersion: 'FIRST' }),
      write('d', {}),
      write('missing', {}),
    ])
    expect(results).toEqual([true, false, false, true, false])
    const probes = [...names, 'missing'].map((name) =>
      write(name, { expectedVersion: 'second', version: 'third' }),
    )
    expect(await server.writeBatch(probes)).toEqual(results)
  })

  test('a locked document does not hold up the rest of its batch', async () => {
    const backend = await server.openBackend()
    const names = await holdEach(backend, 'locked', 20)
    const unlock = await server.lockDocument('locked-12')
    const releases = [...releaseEach(backend, names)]
    const blocked = Promise.all(releases.splice(12, 1))
    const others = Promise.all(releases)
    expect(await Promise.race([blocked, others])).toEqual(releases.map(() => true))
    await unlock()
    expect(await blocked).toEqual([true])
  })

  test('clients that race for the same names in batches get each name exactly once', async () => {
    const backends = await Promise.all([0, 1, 2].map(() => server.openBackend()))
    for (const state of ['new', 'existing']) {
      const results = await Promise.all(
        backends.map((backend, index) =>
          Promise.all(acquireEach(backend, 'race', 60, { ownerToken: `${state}-${index}` })),
        ),
      )
      const grants = results.flatMap((clientResults, client) =>
        clientResults.flatMap(({ status }, index) =>
          status === 'held' ? [{ name: `race-${index}`, ownerToken: `${state}-${client}` }] : [],
        ),
      )
      expect(grants.map(({ name }) => name).sort()).toEqual(createNames('race', 60).sort())
      const releases = grants.map((ref) => ({ op: 'release', ref, retainMs: 0 }) as const)
      await Promise.all(backends[0]!.execute(releases))
    }
  })
}
