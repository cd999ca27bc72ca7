/** The adapter for mongo-locks. */

import type * as mongodb from 'mongodb'
import { peers } from './shared/packages.ts'
import { type Contestant, pollUntilAcquired } from './shared/speed.ts'

interface Lock {
  free(): Promise<boolean>
}
interface Package {
  readonly LockManager: new (collection: unknown) => { lock(name: string): Promise<Lock | null> }
}

export function createContestant(url: string): Contestant {
  const { LockManager } = peers('mongo-locks') as Package
  // mongo-locks creates IDs with the driver beside it, and another major version rejects them.
  const { MongoClient } = peers('mongodb') as typeof mongodb
  const client = new MongoClient(url)
  const locks = new LockManager(client.db().collection('locks'))
  return {
    locker: (name) => ({
      acquire: () => pollUntilAcquired(async () => (await locks.lock(name)) ?? undefined),
      release: (held) => (held as Lock).free(),
    }),
    close: () => client.close(),
  }
}
