/** The full-disk fault. */

import { sleep } from '../../harness/clocks/host-clock.ts'
import { SmallDisk } from '../../harness/servers/small-disk.ts'
import { type Fault, type FaultContext, whileHolding } from '../fault-injection/nemesis.ts'

/** A server whose disk can be filled. */
interface OnDisk {
  /** The disk that the server writes to, if the test can fill it. */
  readonly disk: SmallDisk | undefined
}

/** Mounts a small disk, if the fault needs one. */
export function mountDiskFor({ requires }: Pick<Fault, 'requires'>): SmallDisk | undefined {
  return requires === 'small disk' ? SmallDisk.mount('16m') : undefined
}

/**
 * Fills the disk for longer than a lease while a worker holds the lock.
 *
 * @param waitUntilNoticed - Resolves when the server has detected that the disk is full, or has space again.
 */
export async function fillDisk(
  context: FaultContext<OnDisk>,
  waitUntilNoticed: (hasSpace: boolean) => Promise<void> = async () => {},
): Promise<void> {
  const { pool, deployment, random } = context
  await whileHolding(context, async () => {
    pool.recordFault('the disk is full')
    deployment.disk!.fill()
    await waitUntilNoticed(false)
    await sleep(pool.ttlMs * (1 + random()))
    pool.recordFault('the disk has free space again')
    deployment.disk!.free()
    await waitUntilNoticed(true)
  })
}
