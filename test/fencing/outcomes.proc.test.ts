/**
 * What the caller of `run` is told, and what is written, for each moment at which the lease can be
 * lost. The lock is on Redis, and the data is in PostgreSQL.
 */

import { Redis } from 'ioredis'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import { postgresGuard } from '../../src/fencing/index.ts'
import { connect, httpStatus, type Lease, type LeaseLostError } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { RedisServer } from '../harness/servers/redis.ts'
import { TestDatabase } from './helpers/database.ts'

/** What happens at each moment of one transaction. */
type Hooks = Partial<Record<'inside' | 'duringCommit' | 'beforeReply', () => Promise<unknown>>>

interface Steps {
  readonly lease: Lease
  readonly pay: (hooks?: Hooks) => Promise<void>
  readonly read: (hooks?: Hooks) => Promise<void>
  readonly payUnguarded: () => Promise<unknown>
  readonly waitForIo: () => Promise<unknown>
  readonly waitForTimer: () => Promise<unknown>
  readonly lose: () => Promise<unknown>
  /** Removes the lock without telling its holder. */
  readonly loseUnnoticed: () => Promise<unknown>
}

interface Case {
  readonly fn: (steps: Steps) => Promise<unknown>
  readonly outcome: 'resolves' | 'rejects' | 'rejects with a result'
  readonly isWritten: boolean
}

const PAID = { outcome: 'resolves', isWritten: true } as const
const REFUSED = { outcome: 'rejects', isWritten: false } as const

const CASES: Readonly<Record<string, Case>> = {
  'a loss inside the write': { ...REFUSED, fn: ({ pay, lose }) => pay({ inside: lose }) },
  'a loss during the commit': { ...PAID, fn: ({ pay, lose }) => pay({ duringCommit: lose }) },
  'a loss before its reply': { ...PAID, fn: ({ pay, lose }) => pay({ beforeReply: lose }) },
  'a loss that only the release finds': {
    ...PAID,
    fn: ({ pay, loseUnnoticed }) => pay({ beforeReply: loseUnnoticed }),
  },
  'a loss during the last commit of a handler': {
    ...PAID,
    async fn({ read, waitForTimer, pay, lose }) {
      await read()
      await waitForTimer()
      await pay({ duringCommit: lose })
      await new Promise((resolve) => process.nextTick(resolve))
      return Response.json({})
    },
  },
  'a loss between a read and the write': {
    ...REFUSED,
    async fn({ read, lose, pay }) {
      await read().then(lose)
      await pay()
    },
  },
  'a silent stop after a read and a loss': {
    outcome: 'rejects with a result',
    isWritten: false,
    async fn({ read, lose, pay, lease }) {
      await read().then(lose)
      if (!lease.signal.aborted) await pay()
    },
  },
  'a refused write that the function ignores': {
    outcome: 'rejects with a result',
    isWritten: false,
    async fn({ read, lose, pay }) {
      await read().then(lose)
      await pay().catch(() => {})
    },
  },
  'an unguarded write after a read and a loss': {
    outcome: 'rejects with a result',
    isWritten: true,
    fn: ({ read, lose, payUnguarded }) => read().then(lose).then(payUnguarded),
  },
  // `run` cannot tell this from a function that had nothing to write.
  'a silent stop right after the commit of a read': {
    outcome: 'resolves',
    isWritten: false,
    async fn({ read, lose, pay, lease }) {
      await read({ duringCommit: lose })
      if (!lease.signal.aborted) await pay()
    },
  },
  'a loss during work that follows the write': {
    outcome: 'rejects with a result',
    isWritten: true,
    fn: ({ pay, lose }) => pay().then(lose),
  },
  'I/O after a loss during the commit': {
    outcome: 'rejects with a result',
    isWritten: true,
    fn: ({ pay, lose, waitForIo }) => pay({ duringCommit: lose }).then(waitForIo),
  },
  'a timer after a loss during the commit': {
    outcome: 'rejects with a result',
    isWritten: true,
    fn: ({ pay, lose, waitForTimer }) => pay({ duringCommit: lose }).then(waitForTimer),
  },
}

describe.skipIf(TestDatabase.isMissing('postgres'))('the outcome of run', () => {
  const db = new TestDatabase('postgres')
  let server: RedisServer
  beforeAll(async () => void (server = await RedisServer.start()))
  afterAll(() => server.end())

  /** Returns a function that runs one statement in a guarded transaction. */
  function openGuard(): (lease: Lease, sql: string, hooks?: Hooks) => Promise<void> {
    let currentHooks: Hooks = {}
    const pool = closeAfterTest(new pg.Pool({ connectionString: db.getUrl() }))
    pool.on('connect', (client) => {
      const query = client.query.bind(client) as (...args: unknown[]) => Promise<unknown>
      Object.assign(client, {
        async query(...args: unknown[]) {
          const hooks = args[0] === 'COMMIT' ? currentHooks : {}
          await hooks.duringCommit?.()
          const result = await query(...args)
          await hooks.beforeReply?.()
          return result
        },
      })
    })
    return (lease, sql, hooks = {}) =>
      postgresGuard(pool).transaction(lease, async (tx) => {
        currentHooks = hooks
        await tx.query(sql)
        await hooks.inside?.()
      })
  }

  describe.each(['real', 'fake'])('with %s timers', (timers) => {
    test.for(Object.entries(CASES))('%s', async ([title, { fn, ...expected }]) => {
      const logger = { warn() {}, debug() {} }
      const locks = closeAfterTest(connect(server.url, { ttl: '5m', grace: '5m', logger }))
      const redis = new Redis(server.port)
      onTestFinished(() => redis.disconnect())
      const transact = openGuard()
      if (timers === 'fake') vi.useFakeTimers()
      onTestFinished(() => void vi.useRealTimers())

      const insertSql = 'INSERT INTO writes VALUES (1)'
      let lease!: Lease
      const running = locks.run(`${timers}: ${title}`, (granted) =>
        fn({
          lease: (lease = granted),
          pay: (hooks) => transact(lease, insertSql, hooks),
          read: (hooks) => transact(lease, 'SELECT 1', hooks),
          payUnguarded: () => db.admin.query(insertSql),
          waitForIo: () => db.admin.query('SELECT 1'),
          waitForTimer: () =>
            new Promise((resolve) => {
              setTimeout(resolve, 1)
              if (timers === 'fake') vi.advanceTimersByTime(1)
            }),
          async lose() {
            await locks.admin.forceRelease(lease.name, lease.fencingToken)
            await lease.renew().catch(() => {})
          },
          loseUnnoticed: () => redis.flushall(),
        }),
      )
      const outcome = await running.then(() => 'resolves', describeRejection)
      expect(lease.state).toBe('lost')
      expect({ outcome, isWritten: (await db.readWrites()).length > 0 }).toEqual(expected)
    })
  })
})

function describeRejection(error: LeaseLostError): Case['outcome'] {
  expect([error.code, httpStatus(error)]).toEqual(['LEASE_LOST', 500])
  return error.hasResult ? 'rejects with a result' : 'rejects'
}
