/** One replica of a ticket shop that keeps its locks and its data on one PostgreSQL server. */

import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import { postgresGuard } from '../../../src/fencing/index.ts'
import type { Lease } from '../../../src/index.ts'
import { connect } from '../../harness/connect.ts'
import { serve } from '../../harness/processes/serve.ts'

const pool = new pg.Pool({ connectionString: process.argv[2] })
// `pg` requires this listener, for idle connections that the server has closed.
pool.on('error', () => {})
// A restart may take long on a busy machine.
const locks = connect(pool, { ttl: '10m', requestTimeoutMs: 120_000 })
const guard = postgresGuard(pool)
let leaderErrorCount = 0

async function record(lease: Lease, kind: string | null): Promise<void> {
  await guard.transaction(lease, (tx) => tx.query('INSERT INTO events VALUES ($1)', [kind]))
}

locks.job('report', { cron: '@every 2s' }, ({ lease }) => record(lease, 'job')).start()
locks
  .election('outbox')
  .campaign({
    async onStartedLeading(term) {
      for (;;) {
        await record(term, 'leader')
        await sleep(100, undefined, { signal: term.signal })
      }
    },
    onError: () => void (leaderErrorCount += 1),
  })
  .done.catch(() => process.exit(1))

const till = await locks.acquire(`till:${process.pid}`, { maxHold: Infinity })
const commands: Record<string, (argument: never) => unknown> = {
  hold: (name: string) => locks.acquire(name, { detached: true, ttl: '1h' }),
  release: ({ name, token }: { name: string; token: string }) => locks.release(name, token),
  sell: () => locks.run('stock', (lease) => record(lease, 'sale')),
  write: (kind: string | null) => record(till, kind),
  countLeaderErrors: () => leaderErrorCount,
}
serve(
  (command, argument) => commands[command]!(argument as never),
  () => false,
)
