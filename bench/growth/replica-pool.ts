/** The processes that host the replicas of the goodput benchmark. */

import { fileURLToPath } from 'node:url'
import { Worker } from '../lib/processes.ts'
import { bounded } from '../lib/rounds.ts'
import type { Workers } from '../lib/servers.ts'
import type { ReplicasSetup } from './replicas.ts'

const PROGRAM = fileURLToPath(new URL('replicas.ts', import.meta.url))
/** The replicas share these processes, because one for each would overload a small machine. */
const PROCESSES = 2
const CONNECT_LIMIT_MS = 30_000
const DISCONNECT_LIMIT_MS = 2000

export interface FleetSetup extends ReplicasSetup {
  /** The share of the processes that import another version of holdfast. */
  readonly old?: { readonly share: number; readonly module: string } | undefined
}

/** Keeps the processes of each library, because new ones take seconds to start and to warm up. */
export class ReplicaPool {
  readonly #idle = new Map<string, Workers>()

  /**
   * Connects new clients, calls `use`, and closes the clients without a drain. If that takes long,
   * it kills their processes. Either way, no backlog reaches the next measurement.
   */
  async run<T>({ old, ...setup }: FleetSetup, use: (processes: Workers) => Promise<T>): Promise<T> {
    const key = setup.library
    const processes = this.#idle.get(key) ?? (await startProcesses())
    this.#idle.delete(key)
    const connect = (process: Worker, index: number): Promise<unknown> => {
      const holdfastModule = old && index < old.share * PROCESSES ? old.module : undefined
      const location = { ...setup.location, holdfastModule }
      return process.call('connect', { ...setup, location, count: setup.count / PROCESSES })
    }
    try {
      await bounded(Promise.all(processes.map(connect)), CONNECT_LIMIT_MS)
      const result = await use(processes)
      const disconnected = Promise.all(processes.map((each) => each.call('disconnect')))
      await bounded(disconnected, DISCONNECT_LIMIT_MS).then(
        () => this.#idle.set(key, processes),
        // The result is already in, and the processes are killed below.
        () => {},
      )
      return result
    } finally {
      if (!this.#idle.has(key)) await kill(processes)
    }
  }

  end(): Promise<void> {
    return kill([...this.#idle.values()].flat())
  }
}

function startProcesses(): Promise<Workers> {
  const start = (): Promise<Worker> => Worker.start(process.execPath, ['--no-warnings', PROGRAM])
  return Promise.all(Array.from({ length: PROCESSES }, start))
}

async function kill(processes: Workers): Promise<void> {
  await Promise.all(processes.map((each) => each.kill()))
}
