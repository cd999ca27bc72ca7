/**
 * Idempotent payments. Any number of workers may try to charge an invoice, and the customer pays
 * once. That takes three things:
 *
 * - The lock makes a second worker wait, so that it finds the invoice already paid.
 * - The guard protects the invoice from a worker that was paused until its lease expired. Without
 *   it, that worker could mark an invoice as paid that has since been refunded.
 * - The idempotency key protects the customer. The provider does not check fencing tokens, so a
 *   paused worker can still send its charge after another worker has charged the invoice. Only the
 *   key lets the provider ignore that second charge.
 *
 * Write `charge`, create this table in PostgreSQL, and set `HOLDFAST_URL` and `DATABASE_URL`. Then
 * `node idempotent-payments.ts 42` charges invoice 42 if its status is `open`.
 *
 *     CREATE TABLE invoices (id text PRIMARY KEY, cents integer NOT NULL, status text NOT NULL);
 *
 * - All code that changes an invoice needs the same lock and the guard. It must not cancel or
 *   change an invoice whose status is `charging`, because that charge may be in flight.
 * - After a crash or an error, the status stays `charging`. Run the program again to finish the
 *   payment, for example from a scheduled job.
 * - Providers forget a key after some time, and may answer a repeated key with its first error. Ask
 *   the provider about an invoice that is still `charging` by then, or whose card was declined.
 */
import { connect } from 'holdfast'
import { postgresGuard } from 'holdfast/fencing'
import { Pool } from 'pg'

const connectionString = process.env['DATABASE_URL']
const id = process.argv[2]
if (!connectionString) throw new Error('set DATABASE_URL to the database of your invoices')
if (!id) throw new Error('pass the ID of an invoice')

const pool = new Pool({ connectionString })
pool.on('error', console.error) // or a database restart crashes the process
const guard = postgresGuard(pool)
// On Ctrl-C or SIGTERM, the charge in flight gets time to finish.
const locks = connect(process.env['HOLDFAST_URL'], { handleSignals: true })

await locks.run(`invoice:${id}`, { wait: '30s', maxHold: '2m' }, async (lease) => {
  const { rows } = await guard.transaction(lease, (tx) =>
    tx.query<{ cents: number }>(
      `UPDATE invoices SET status = 'charging'
        WHERE id = $1 AND status IN ('open', 'charging') RETURNING cents`,
      [id],
    ),
  )
  const [invoice] = rows
  if (!invoice) return console.log(`invoice ${id} is not open, so nothing is charged`)
  // No transaction is open during the slow call.
  await charge({ cents: invoice.cents, idempotencyKey: `invoice:${id}` })
  await guard.transaction(lease, (tx) =>
    tx.query(`UPDATE invoices SET status = 'paid' WHERE id = $1`, [id]),
  )
})
await locks.close()
await pool.end()

// Your code: replace the placeholders below.

/** Calls your payment provider with the key, and resolves once the charge has succeeded. */
async function charge(_payment: { cents: number; idempotencyKey: string }): Promise<void> {
  throw new Error('charge is not implemented')
}
