/** Measures the resources of a client process from within. Requires `--expose-gc`. */

import { readdirSync } from 'node:fs'
import { Session } from 'node:inspector/promises'
import { setImmediate } from 'node:timers/promises'
import { getHeapSpaceStatistics, queryObjects } from 'node:v8'
import type { ClientServices } from '../../../src/core/client-services.ts'
import type { Locks } from '../../../src/index.ts'
import type { Readings } from './verdict.ts'

/** Must equal `MAX_CACHED_NAMES` in `src/backends/redis/queue/keys.ts`. */
const MAX_CACHED_NAMES = 20_000

type KeyCache = Map<string, unknown>

/** Node.js does not export the class of its timers. */
const Timeout = setTimeout(() => {}).constructor

export class ClientProbe {
  readonly #timerQueues: readonly { readonly size: number }[]
  readonly #keyCache: KeyCache

  private constructor(timerQueues: readonly { readonly size: number }[], keyCache: KeyCache) {
    this.#timerQueues = timerQueues
    this.#keyCache = keyCache
  }

  /** @param locks - A client that has already connected. */
  static async attach(locks: Locks): Promise<ClientProbe> {
    const { timing, dispatcher } = await readPrivateField<ClientServices>(locks, '#client')
    const timerQueues = [
      await readPrivateField<{ size: number }>(timing.leaseTimers, '#callbacks'),
      await readPrivateField<{ size: number }>(timing.timeouts, '#callbacks'),
    ]
    const keyCache: KeyCache =
      locks.admin.backendKind === 'redis'
        ? await readPrivateField(dispatcher, '#backend', '#loaded', '#keyBuilder', '#cache')
        : new Map()
    return new ClientProbe(timerQueues, keyCache)
  }

  async measure(): Promise<Readings> {
    // A second collection frees what the finalizers of the first one have released.
    collectGarbage()
    await setImmediate()
    return {
      heapBytes: this.#measureHeapWithoutKeyCache(),
      rssBytes: process.memoryUsage.rss(),
      fileDescriptors: readdirSync('/dev/fd').length,
      // Unlike `process.getActiveResourcesInfo`, this includes unref'd timers.
      timers: queryObjects(Timeout, { format: 'count' }),
      timerQueueEntries: this.#timerQueues.reduce((sum, { size }) => sum + size, 0),
    }
  }

  /**
   * The Redis backend caches the keys of each name, and clears the cache when it is full. With new
   * names, that is a sawtooth of several megabytes, which would hide a small leak. So the entries
   * are moved off the heap during the measurement, and the cache's bound is checked instead.
   */
  #measureHeapWithoutKeyCache(): number {
    const cache = this.#keyCache
    if (cache.size > MAX_CACHED_NAMES)
      throw new Error(`the key cache has ${cache.size} names; its limit is ${MAX_CACHED_NAMES}`)
    const saved = drainToBuffer(cache)
    collectGarbage()
    // Compiled code is left out, because it grows for as long as V8 finds functions to optimize.
    const heapBytes = getHeapSpaceStatistics()
      .filter(({ space_name }) => !space_name.startsWith('code_'))
      .reduce((sum, { space_used_size }) => sum + space_used_size, 0)
    const bufferBytes = process.memoryUsage().arrayBuffers - saved.buffer.byteLength
    for (const [name, keys] of deserialize(saved) as KeyCache) cache.set(name, keys)
    return heapBytes + bufferBytes
  }
}

function collectGarbage(): void {
  if (!globalThis.gc) throw new Error('start the process with --expose-gc')
  globalThis.gc()
}

function drainToBuffer(cache: KeyCache): Uint8Array {
  const bytes = new TextEncoder().encode(JSON.stringify([...cache]))
  cache.clear()
  return bytes
}

function deserialize(bytes: Uint8Array): unknown {
  return JSON.parse(new TextDecoder().decode(bytes))
}

/**
 * Follows a path of private fields through the inspector, so that the package under test needs no
 * test hook.
 */
async function readPrivateField<T>(root: object, ...path: string[]): Promise<T> {
  const session = new Session()
  session.connect()
  const slot = { value: root as unknown }
  Reflect.set(globalThis, 'soakSlot', slot)
  try {
    let { objectId } = (await session.post('Runtime.evaluate', { expression: 'soakSlot.value' }))
      .result
    for (const field of path) {
      const { privateProperties = [] } = (await session.post('Runtime.getProperties', {
        objectId: objectId ?? '',
        ownProperties: true,
      })) as { privateProperties?: { name: string; value?: { objectId?: string } }[] }
      objectId = privateProperties.find(({ name }) => name === field)?.value?.objectId
      if (objectId === undefined)
        throw new Error(`the private field ${field} no longer exists; update client-probe.ts`)
    }
    const functionDeclaration = 'function () { soakSlot.value = this }'
    await session.post('Runtime.callFunctionOn', { objectId, functionDeclaration })
    return slot.value as T
  } finally {
    Reflect.deleteProperty(globalThis, 'soakSlot')
    session.disconnect()
  }
}
