/**
 * Distributed locks with leases, FIFO ordering and fencing tokens. Start with {@link connect},
 * which returns a {@link Locks} client. These conventions apply to the whole API:
 *
 * - An example that calls `connect()` without a URL needs the variable `HOLDFAST_URL`. To try one
 *   without a server, set it to `file:`.
 * - Durations are milliseconds, or strings with a unit such as `'30s'`. See {@link Duration}.
 * - A mutex and a read-write lock with the same name exclude each other. A semaphore and an
 *   election with that name are separate locks.
 * - Fencing tokens are of type `bigint`. Leases, errors and events serialize them as strings.
 *   Elsewhere, pass `String(fencingToken)` to `JSON.stringify`.
 * - Every error has a stable `code`. See {@link HoldfastErrorCode}.
 *
 * @module holdfast
 */
export { connect } from './connect/connect.ts'
export * from './entry-points/api.ts'
