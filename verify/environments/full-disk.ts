/** The full-disk fault. */
import { sleep } from '../../harness/clocks/host-clock.ts'
import type { Fault, Scene } from '../torture/nemesis.ts'
import { inside } from '../torture/nemesis.ts'
import { SmallDisk } from '../../harness/servers/small-disk.ts'

/** A server whose disk can be filled. */
interface OnDisk {
  /** The disk that the server writes to, if the test can fill it. */
  readonly disk: SmallDisk | undefined
}

/** Mounts a small disk, if the fault needs one. */
export function diskFor({ needs }: Pick<Fault, 'needs'>): SmallDisk | undefined {
  return needs === 'small disk' ? SmallDisk.mount('16m') : undefined
}

/**
 * Fills the disk for longer than a lease while a worker holds the lock.
 *
 * @param noticed - Resolves when the server has detected that the disk is full, or has space again.
 */
export async function fill(
  scene: Scene<OnDisk>,
  noticed: (room: boolean) => Promise<void> = async () => {},
): Promise<void> {
  const { workers, place, random } = scene
  await inside(scene, async () => {
    workers.note('the disk is full')
    place.disk!.fill()
    await noticed(false)
    await sleep(workers.ttlMs * (1 + random()))
    workers.note('the disk has free space again')
    place.disk!.free()
    await noticed(true)
  })
}
