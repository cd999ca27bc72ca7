/** The faults of a `file:` store, which gets its own directory. */

import { mkdtempSync, renameSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { sleep } from '../../harness/clocks/host-clock.ts'
import type { SmallDisk } from '../../harness/servers/small-disk.ts'
import { failedWith } from '../fault-injection/fault-effects.ts'
import { type Fault, whileHolding } from '../fault-injection/nemesis.ts'
import type { Environment, Deployment } from '../fault-injection/run-test.ts'
import { WORKLOADS, allNames } from '../fault-injection/workloads.ts'
import { mountDiskFor, fillDisk } from './full-disk.ts'
import { AHEAD_S, TIME_NAMESPACE_PREFIX } from './prerequisites.ts'

class FileDeployment implements Deployment {
  readonly disk: SmallDisk | undefined
  readonly #directory: string
  readonly url: string

  constructor(disk: SmallDisk | undefined) {
    this.disk = disk
    this.#directory = disk?.directory ?? mkdtempSync(join(tmpdir(), 'holdfast-verify-'))
    this.url = `file:${join(this.#directory, 'store')}`
  }

  async createEndpoint(): Promise<{ url: string }> {
    return { url: this.url }
  }

  /** Deletes the store's directory, as an unaware user might. */
  remove(): void {
    const aside = join(this.#directory, 'removed')
    // Rename it first, because other processes may still create files in it.
    renameSync(join(this.#directory, 'store'), aside)
    rmSync(aside, { recursive: true, force: true })
  }

  async recover(): Promise<void> {
    this.disk?.free()
  }

  async end(): Promise<void> {
    if (this.disk) this.disk.end()
    else rmSync(this.#directory, { recursive: true, force: true })
  }
}

const faults: readonly Fault<FileDeployment>[] = [
  {
    name: 'disk-full',
    description: 'the disk is full for longer than a lease',
    requires: 'small disk',
    inject: (context) => fillDisk(context),
    hasEffect: failedWith('STORE_FULL'),
  },
  {
    name: 'other-clock',
    description:
      'a process with a different monotonic clock uses the store, and cannot time leases',
    requires: 'time namespace',
    inject: async ({ pool, random }) => {
      const foreign = await pool.addWorker({
        commandPrefix: TIME_NAMESPACE_PREFIX,
        aheadMs: AHEAD_S * 1000,
      })
      pool.recordFault(`${foreign.name} has a different clock`)
      await sleep(pool.ttlMs * random())
      await pool.removeWorker(foreign)
    },
    hasEffect: failedWith('INVALID_CONFIG'),
  },
  {
    name: 'store-removed',
    description: 'the directory is removed while a lock is held',
    breaks: 'the store is not moved or removed',
    inject: async (context) => {
      const { pool, deployment } = context
      await whileHolding(context, async () => {
        pool.recordFault('the store is removed')
        await pool.loseData(allNames(pool.prefix), async () => deployment.remove(), {
          lateMs: 2 * pool.ttlMs,
        })
      })
    },
  },
]

export const file: Environment<FileDeployment> = {
  name: 'file',
  ttlMs: 1000,
  workloads: WORKLOADS,
  prerequisites: new Set(),
  isLocal: true,
  faults,
  open: async (fault) => new FileDeployment(mountDiskFor(fault)),
}
