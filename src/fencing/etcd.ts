/**
 * A guard for data in etcd. The lock and the data are in one store, so the transaction that writes can check that the lease is still held.
 *
 * Each place in the queue is a key, and the revision that created the key is the fencing token. Nobody can overtake a holder. So a process holds the
 * lock for as long as its key exists with that revision. No clock is involved.
 */
import type { LeaseHandle, Lease } from '../core/lease.ts'
import { ArgumentTypeError } from '../errors.ts'
import { describe } from '../util/format.ts'

/**
 * Makes a condition for an etcd transaction: "write only if I still hold the lock". It is true if the key exists, and was created at this revision.
 *
 * Over the JSON interface of etcd, it is `{ target: 'CREATE', key: base64(key), createRevision: String(createRevision) }` in `compare`. With the
 * package `etcd3`, write `client.if(key, 'Create', '==', String(createRevision))`. In Go, write
 * `clientv3.Compare(clientv3.CreateRevision(key), "=", rev)`.
 *
 * @param lease a lease on one name, held on etcd
 * @throws ArgumentTypeError if the lease is not held on etcd, or is one on several names; LeaseLostError
 */
export function etcdCondition(lease: Lease): {
  readonly key: string
  readonly createRevision: bigint
} {
  const entry = (lease as Partial<LeaseHandle> | null)?.entry
  if (!entry)
    throw new ArgumentTypeError(
      `etcdCondition needs a lease on one name; this is ${describe(lease)}`,
    )
  lease.assertHeld()
  const { key } = entry
  if (key === undefined || key.startsWith('holdfast.names:'))
    throw new ArgumentTypeError(`"${lease.name}" is not a lock on etcd`)
  return { key, createRevision: lease.fencingToken }
}
