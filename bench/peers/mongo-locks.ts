/** The adapter for mongo-locks. */
import { peers } from './shared/packages.ts'
import type { Contestant } from './shared/speed.ts'
import { pollUntilAcquired } from './shared/speed.ts'

interface Lock {
  free(): Promise<boolean>
}
interface Package {
  readonly LockManager: new (collection: unknown) => { lock(name: string): Promise<Lock | null> }
}

export function createContestant(collection: unknown, close: () => unknown): Contestant {
  const { LockManager } = peers('mongo-locks') as Package
  const locks = new LockManager(collection)
  return {
    locker: (name) => ({
      acquire: () => pollUntilAcquired(async () => (await locks.lock(name)) ?? undefined),
      release: (held) => (held as Lock).free(),
    }),
    close,
  }
}
