/**
 * Hold a lock only while work makes progress. Automatic renewal continues even if your work hangs,
 * and `maxHold` only limits the total time. For work of unknown length, renew a detached lease at
 * each step. This import can run for hours, but loses its lock after a minute without progress.
 *
 * Write `saveBatch`, set `HOLDFAST_URL`, and call `importAll`.
 *
 * Choose a `ttl` well above the time to read and save one batch. If a stuck import wakes up, its
 * next `renew` fails with `LEASE_LOST`.
 */
import { connect, type DetachedLease } from 'holdfast'

const locks = connect(process.env['HOLDFAST_URL'])

export async function importAll(batches: AsyncIterable<Batch>): Promise<void> {
  const ttl = '1m'
  const { token } = await locks.acquire('import', { detached: true, ttl })
  try {
    for await (const batch of batches) {
      const lease = await locks.renew('import', token, ttl)
      await saveBatch(batch, lease)
    }
    await locks.renew('import', token, ttl) // fails if the last batch was late
  } finally {
    await locks.release('import', token).catch(console.error)
  }
}

// Your code: replace the placeholders below.

type Batch = readonly object[]

/**
 * Saves one batch. A lost lease does not interrupt this call, so pass `lease` to a guard of
 * `holdfast/fencing`, which rejects a late write.
 */
async function saveBatch(_batch: Batch, _lease: DetachedLease): Promise<void> {
  throw new Error('saveBatch is not implemented')
}
