/** The adapter for proper-lockfile. */

import { join } from 'node:path'
import { type Adapter, NAME, TTL_MS } from './shared/faults.ts'
import { peers } from './shared/packages.ts'
import { type Open, POLL_INTERVAL_MS } from './shared/speed.ts'

interface Package {
  readonly lock: (path: string, options: object) => Promise<() => Promise<void>>
}

const load = (): Package => peers('proper-lockfile') as Package

// Speed and service

export const createContestant: Open = ({ directory }) => {
  const { lock } = load()
  const options = {
    realpath: false,
    retries: {
      forever: true,
      factor: 1,
      minTimeout: POLL_INTERVAL_MS,
      maxTimeout: POLL_INTERVAL_MS,
    },
  }
  return {
    locker(name) {
      const path = join(directory, name)
      return {
        acquire: () => lock(path, options),
        release: (held) => (held as () => Promise<void>)(),
      }
    },
    close() {},
  }
}

// Faults

/** Its `check()` is of no use here, because it does not say who holds the lock. */
export const checkCompromised: Adapter = ({ directory }) => {
  const { lock } = load()
  return async () => {
    let isCompromised = false
    const release = await lock(join(directory, NAME), {
      stale: TTL_MS,
      update: 1000,
      realpath: false,
      onCompromised: () => (isCompromised = true),
    })
    return { check: () => !isCompromised, release }
  }
}
