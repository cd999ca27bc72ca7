/** The faults of a `file:` store, which gets its own directory. */
import { mkdtempSync, renameSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { sleep } from '../../harness/clocks/host-clock.ts'
import type { Fault } from '../torture/nemesis.ts'
import { inside } from '../torture/nemesis.ts'
import { askedInVain } from '../torture/felt.ts'
import type { Arena, Place } from '../torture/trial.ts'
import { WORKLOADS, allNames } from '../torture/workloads.ts'
import type { SmallDisk } from '../../harness/servers/small-disk.ts'
import { diskFor, fill } from './full-disk.ts'
import { AHEAD_S, ELSEWHERE } from './here.ts'

class FilePlace implements Place {
  readonly disk: SmallDisk | undefined
  readonly #directory: string
  readonly url: string

  constructor(disk: SmallDisk | undefined) {
    this.disk = disk
    this.#directory = disk?.directory ?? mkdtempSync(join(tmpdir(), 'holdfast-verify-'))
    this.url = `file:${join(this.#directory, 'store')}`
  }

  async lay(): Promise<{ url: string }> {
    return { url: this.url }
  }

  /** Deletes the store's directory, as an unaware user might. */
  remove(): void {
    const aside = join(this.#directory, 'removed')
    // Rename it first, because other processes may still create files in it.
    renameSync(join(this.#directory, 'store'), aside)
    rmSync(aside, { recursive: true, force: true })
  }

  async recovers(): Promise<void> {
    this.disk?.free()
  }

  async end(): Promise<void> {
    if (this.disk) this.disk.end()
    else rmSync(this.#directory, { recursive: true, force: true })
  }
}

const faults: readonly Fault<FilePlace>[] = [
  {
    name: 'disk-full',
    about: 'the disk is full for longer than a lease',
    needs: 'small disk',
    strike: (scene) => fill(scene),
    felt: askedInVain('STORE_FULL'),
  },
  {
    name: 'other-clock',
    about: 'a process with a different monotonic clock uses the store, and cannot time leases',
    needs: 'time namespace',
    strike: async ({ workers, random }) => {
      const stranger = await workers.hire({ under: ELSEWHERE, aheadMs: AHEAD_S * 1000 })
      workers.note(`${stranger.name} has a different clock`)
      await sleep(workers.ttlMs * random())
      await workers.dismiss(stranger)
    },
    felt: askedInVain('STORE_MISMATCH'),
  },
  {
    name: 'store-removed',
    about: 'the directory is removed while a lock is held',
    breaks: 'the store is not moved or removed',
    strike: async (scene) => {
      const { workers, place } = scene
      await inside(scene, async () => {
        workers.note('the store is removed')
        await workers.forgets(allNames(workers.prefix), async () => place.remove(), {
          lateMs: 2 * workers.ttlMs,
        })
      })
    },
  },
]

export const file: Arena<FilePlace> = {
  name: 'file',
  ttlMs: 1000,
  workloads: WORKLOADS,
  has: new Set(),
  isLocal: true,
  faults,
  open: async (fault) => new FilePlace(diskFor(fault)),
}
