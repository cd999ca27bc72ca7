/**
 * The requests of a simulated store that batches. Besides the faults of the wire, a batch of writes
 * can skip locked documents, be rolled back, or fail after some of its writes.
 */

import { BackendError } from '../../../src/errors/errors.ts'
import type { Runtime } from '../../../src/runtime/runtime.ts'
import { StallAwareTimerQueue } from '../../../src/runtime/timeout-clock.ts'
import type { BatchTransport } from '../../../src/store/batch.ts'
import { withReplyTimeout } from '../../../src/store/request-tracker.ts'
import type { Store, WriteRequest } from '../../../src/store/store.ts'
import type { Library } from '../library.ts'
import type { MessageKind } from '../plan.ts'
import type { Random } from '../random.ts'
import type { RemoteNode, Wire } from '../wire.ts'

interface BatchTransportOptions {
  readonly library: Library
  /** The store as the server sees it, without the wire. */
  readonly serverStore: Store
  readonly wire: Wire
  readonly remote: RemoteNode
  readonly runtime: Runtime
  readonly random: Random
  readonly timeoutMs: number
  /** Collects the versions that batches have written, except by a duplicate of the request. */
  readonly writtenVersions: Set<string>
  readonly classifyWrites: (requests: readonly WriteRequest[]) => MessageKind
}

export function createBatchTransport(options: BatchTransportOptions): BatchTransport {
  const { library, serverStore, wire, remote, runtime, random, timeoutMs, writtenVersions } =
    options
  const deliveredBatches = new WeakSet<object>()
  const finishedBatches = new WeakSet<object>()
  const timers = new StallAwareTimerQueue(runtime)
  const send = <T>(op: MessageKind, name: string, execute: () => Promise<T>): Promise<T> =>
    withReplyTimeout(wire.send(op, remote, name, execute), timeoutMs, timers)

  const writeMany = async (requests: readonly WriteRequest[]): Promise<boolean[] | undefined> => {
    // MySQL and MongoDB never apply a write after they have reported that it was skipped.
    if (finishedBatches.has(requests)) return undefined
    const isDuplicate = deliveredBatches.has(requests)
    deliveredBatches.add(requests)
    const fault = wire.world.isHealed()
      ? 'none'
      : random.weighted({ none: 4, locked: 3, 'rolled-back': 1, interrupted: 2 })
    if (fault !== 'interrupted') finishedBatches.add(requests)
    if (fault === 'rolled-back') {
      wire.world.effects.record('batch-rolled-back')
      return undefined
    }
    const results = await Promise.all(
      requests.map(async (request) => {
        if (fault === 'none' || random.chance(0.7)) return serverStore.compareAndSet(request)
        wire.world.effects.record(`batch-${fault}`)
        return false
      }),
    )
    for (const [index, { version }] of requests.entries())
      if (results[index] && !isDuplicate) writtenVersions.add(version)
    if (fault !== 'interrupted') return results
    throw new library.InterruptedBatchError(new BackendError('UNAVAILABLE', 'over the time limit'))
  }

  return {
    maxInFlight: random.pick([1, 2, 4]),
    read: (name) => send('acquire', name, () => serverStore.read(name)),
    compareAndSet: (request) =>
      send(options.classifyWrites([request]), request.name, () =>
        serverStore.compareAndSet(request),
      ),
    readMany: (names) =>
      send('acquire', 'a batch', () => Promise.all(names.map((name) => serverStore.read(name)))),
    compareAndSetMany: (requests) =>
      send(options.classifyWrites(requests), 'a batch', () => writeMany(requests)),
  }
}
