import type { Store } from '../../store/index.ts'
import type { ApiClient } from './connection.ts'
import { DELETE_AT, LEASES, RETENTION_MS, getDocumentName, listPage } from './lease.ts'

/** The document with the position of the scan. All clients share it, because some live briefly. */
const CURSOR = 'cleanup:'
/** One in 16 new Leases starts a scan of this many, so that deletion outpaces creation. */
const PAGE_SIZE = 64

/** Whether the creation of this Lease starts a cleanup. The name ends with a hex digit of a hash. */
export function startsCleanup(leaseName: string): boolean {
  return leaseName.endsWith('0')
}

/**
 * Scans the next page of the namespace's Leases, and deletes those of holdfast that expired more
 * than a day ago. With a label selector, the server would scan all of them each time.
 */
export async function cleanUpNextPage(api: ApiClient, store: Store): Promise<void> {
  const cursor = await store.read(CURSOR)
  const page = await listPage(api, `limit=${PAGE_SIZE}`, cursor.value)
  const next = { name: CURSOR, value: page.body.metadata.continue ?? '', summary: '', ttlMs: 0 }
  const write = { ...next, expectedVersion: cursor.version, version: '' }
  // After a write conflict, another client is cleaning up this page.
  if (!(await store.compareAndSet({ ...write, deleteAt: page.nowMs + RETENTION_MS }))) return
  for (const lease of page.body.items ?? []) {
    const { name, uid, resourceVersion, labels } = lease.metadata
    const isExpired = 1000 * Number(labels?.[DELETE_AT]) < page.nowMs
    if (!isExpired || getDocumentName(lease) === undefined) continue
    // Without the preconditions, this would delete a lock that was granted since the list.
    const body = { preconditions: { uid, resourceVersion } }
    const expected = ['Conflict', 'NotFound']
    await api.call({ verb: 'delete', path: `${LEASES}/${name}`, body, expected })
  }
}
