/** The adapter for async-mutex. */

import { peers } from './shared/packages.ts'
import type { Contestant } from './shared/speed.ts'

export function createContestant(): Contestant {
  const { Mutex } = peers('async-mutex') as { Mutex: new () => { acquire(): Promise<() => void> } }
  const mutexes = new Map<string, InstanceType<typeof Mutex>>()
  return {
    locker(name) {
      const mutex = mutexes.get(name) ?? new Mutex()
      mutexes.set(name, mutex)
      return { acquire: () => mutex.acquire(), release: (held) => (held as () => void)() }
    },
    close() {},
  }
}
