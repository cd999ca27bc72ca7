/** In-process and single-host contestants. */
import { join } from 'node:path'
import type { Open } from './contestant.ts'
import { POLL_INTERVAL_MS, holdfast } from './contestant.ts'
import { peers } from '../../harness/peers.ts'

function asyncMutex(): ReturnType<Open> {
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

const properLockfile: Open = ({ directory }) => {
  type Lock = (path: string, options: object) => Promise<() => Promise<void>>
  const { lock } = peers('proper-lockfile') as { lock: Lock }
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

export const MEMORY: Readonly<Record<string, Open>> = {
  'memory:': holdfast(() => 'memory:'),
  'async-mutex': asyncMutex,
}

export const FILE: Readonly<Record<string, Open>> = {
  'file:': holdfast(({ directory }) => `file:${directory}`),
  'proper-lockfile': properLockfile,
}
