/**
 * Transactional outbox. A service saves an order and a message about that order in one transaction.
 * The message goes into this table, which the leader drains while the other replicas wait:
 *
 *     CREATE TABLE outbox (id bigserial PRIMARY KEY, payload jsonb);
 *
 * Write `publish`, and run this on every replica: `DATABASE_URL=postgres://my-db node outbox.ts`.
 *
 * - On SIGTERM, the leader finishes the message in flight, and the next replica takes over.
 * - If a call hangs, its timeout makes `drain` throw. The leader resigns, and the next leader
 *   retries the message. Without the timeouts, a stuck leader would renew its lease forever.
 * - If the database restarts, the replicas keep campaigning, and a leader continues once the
 *   database is back.
 *
 * Limits:
 * - A message can be published twice, for example if the leader crashes before it deletes the row.
 *   Consumers must ignore an `id` that they have already handled.
 * - Messages can arrive out of order. Transactions don't always commit in the order of their IDs,
 *   and a paused leader or a call that timed out can deliver a duplicate late.
 * - A message that always fails blocks the messages behind it. Alert on the size of the outbox, and
 *   move such a message to a dead-letter table.
 */
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect, type Lease } from 'holdfast'
import { Pool } from 'pg'

interface Message {
  readonly id: string
  readonly payload: unknown
}

const connectionString = process.env['DATABASE_URL']
if (!connectionString) throw new Error('set DATABASE_URL to the database of your outbox')

const locks = connect(connectionString)
const pool = new Pool({ connectionString, connectionTimeoutMillis: 5000, query_timeout: 5000 })
pool.on('error', console.error) // or a database restart crashes the process

async function drain(term: Lease): Promise<void> {
  while (!term.signal.aborted) {
    const { rows } = await pool.query<Message>(
      'SELECT id, payload FROM outbox ORDER BY id LIMIT 100',
    )
    for (const message of rows) {
      if (term.signal.aborted) return
      term.assertHeld()
      await publishWithTimeout(message)
      await pool.query('DELETE FROM outbox WHERE id = $1', [message.id])
    }
    if (rows.length === 0) await sleep(500)
  }
}

async function publishWithTimeout(message: Message): Promise<void> {
  const signal = AbortSignal.timeout(10_000)
  // The race ends even if `publish` ignores its signal.
  await Promise.race([publish(message, { signal }), once(signal, 'abort')])
  signal.throwIfAborted()
}

const candidate = locks.election('outbox').campaign({ onStartedLeading: drain })
process.once('SIGTERM', () => void candidate.stop())
await candidate.done.finally(() => locks.close())
process.exit() // a hung call could keep the process alive

// Your code: replace the placeholders below.

/** Sends a message to your broker. It must resolve only after the broker has acknowledged it. */
async function publish(_message: Message, _options: { signal: AbortSignal }): Promise<void> {
  throw new Error('publish is not implemented')
}
