/** syncguard, through its `lock` function, which retries with the library's default backoff. */
import { peers } from '../../harness/peers.ts'
import type { Contestant } from './contestant.ts'
import { callUntilAcquired } from './contestant.ts'

type Release = () => Promise<void>

interface Module {
  createLock(client: unknown): (work: () => Promise<void>, config: { key: string }) => Promise<void>
  /** Only on PostgreSQL. */
  setupSchema?(client: unknown): Promise<void>
}

export async function openSyncguard(
  backend: 'redis' | 'postgres',
  client: unknown,
  close: () => unknown,
): Promise<Contestant> {
  const syncguard = peers(`syncguard/${backend}`) as Module
  await syncguard.setupSchema?.(client)
  const lock = syncguard.createLock(client)
  // `lock` takes a function, so the lock is held by a function that waits for `release`.
  const acquire = (key: string): Promise<Release> =>
    new Promise((resolve, reject) => {
      const hold = (): Promise<void> =>
        new Promise((finish) =>
          resolve(() => {
            finish()
            return released
          }),
        )
      const released = lock(hold, { key }).catch(reject)
    })
  const hasGivenUp = (error: unknown): boolean =>
    (error as { code?: string }).code === 'AcquisitionTimeout'
  return {
    locker: (name) => ({
      acquire: () => callUntilAcquired(() => acquire(name), hasGivenUp),
      release: (held) => (held as Release)(),
    }),
    close,
  }
}
