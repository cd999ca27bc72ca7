/**
 * The promises of `guard.transaction`, which every client must keep. Most pools have one connection,
 * so a leak or a second checkout hangs the test. An `error` event without a listener fails the run.
 */

import { AsyncLocalStorage } from 'node:async_hooks'
import { setTimeout as sleep } from 'node:timers/promises'
import { beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { getErrorCode } from '../../../src/errors/error-info.ts'
import { type Holder, sqlGuard } from '../../../src/fencing/index.ts'
import { getSqlState } from '../../../src/fencing/transaction/sql-state.ts'
import { connect, HoldfastError, type Lease, type Locks } from '../../../src/index.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { CLIENTS, type Execute, type OpenOptions } from './clients.ts'
import type { TestDatabase } from './database.ts'

const GRACE_MS = 10
const POLLING = { timeout: 20_000, interval: 20 }
const COMMIT = /(?<![a-z_])commit\b/i

const SQL = {
  postgres: {
    table: 'holdfast.fencing_tokens',
    dropSql: 'DROP SCHEMA holdfast CASCADE',
    grantSql: [
      'GRANT USAGE ON SCHEMA holdfast TO limited',
      'GRANT SELECT, INSERT, UPDATE ON holdfast.fencing_tokens TO limited',
    ],
    openTransactionsSql: `SELECT 1 FROM pg_stat_activity WHERE state LIKE 'idle in transaction%'`,
    blockedChecksSql: `SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock'`,
    settingsSql: `SELECT current_setting('idle_in_transaction_session_timeout') AS timeout`,
    hiddenCommitSql: '/* hidden */ COMMIT',
    probeUpdateSql: 'SELECT 1',
  },
  mysql: {
    table: 'holdfast_fencing_tokens',
    dropSql: 'DROP TABLE holdfast_fencing_tokens',
    grantSql: [],
    openTransactionsSql: `SELECT 1 FROM information_schema.processlist WHERE db = 'app' AND id <> CONNECTION_ID()`,
    blockedChecksSql: `SELECT 1 FROM information_schema.processlist WHERE info LIKE 'INSERT INTO holdfast%'`,
    settingsSql: `SHOW VARIABLES WHERE variable_name IN ('autocommit', 'wait_timeout', 'tx_read_only', 'transaction_read_only')`,
    hiddenCommitSql: 'CALL commit_now()',
    probeUpdateSql: 'UPDATE account SET balance = balance + 1 WHERE id = 1',
  },
}

let lockCount = 0
let name: string
let locks: Locks
let warnings: string[]

function holder(fencingToken: bigint, lockName = name): Holder {
  return { prefix: '', name: lockName, fencingToken }
}

async function lose(lease: Lease): Promise<void> {
  await locks.admin.forceRelease(lease.name, lease.fencingToken)
  await lease.renew().catch(() => {})
  expect(lease.signal.aborted).toBe(true)
}

const write = (execute: Execute, id = 1): Promise<unknown> =>
  execute(`INSERT INTO writes VALUES (${id})`)

const ignore = (): void => {}
const hang = (): Promise<never> => new Promise(ignore)
/** Calls a function as another request would. */
const outsideTransactions = AsyncLocalStorage.snapshot()

interface SuiteOptions {
  /** Returns the port of a PgBouncer in front of the database. */
  readonly getPoolerPort?: (() => number) | undefined
  /** Leaves out the cases that wait for a timeout. */
  readonly untimedOnly?: boolean
}

export function describePromises(
  db: TestDatabase,
  clientNames: readonly string[],
  { getPoolerPort, untimedOnly = false }: SuiteOptions,
): void {
  const { dialect, openAdmin, readRows, readWrites } = db
  const isPostgres = dialect === 'postgres'
  const isPooled = getPoolerPort !== undefined
  const { table, ...sql } = SQL[dialect]
  const getPort = (): number => getPoolerPort?.() ?? db.port
  const getUrl: typeof db.getUrl = (parts) => db.getUrl({ port: getPort(), ...parts })

  describe.each(clientNames)('%s', (clientName) => {
    beforeEach(() => {
      name = `lock:${(lockCount += 1)}`
      warnings = []
      const logger = { warn: (message: string) => warnings.push(message), debug() {} }
      locks = closeAfterTest(connect('memory:', { grace: GRACE_MS, logger }))
    })

    const { isBuiltIn, showsErrors, ...client } = CLIENTS[clientName]!
    const open = (url = getUrl(), options?: OpenOptions) => client.open(dialect, url, options)
    const openGuard = async (...args: Parameters<typeof open>) => (await open(...args)).guard

    /** Opens a guard whose statements a proxy can watch and interrupt. */
    async function openProxied() {
      const proxy = closeAfterTest(await TcpProxy.start(getPort()))
      return {
        proxy,
        guard: await openGuard(getUrl({ port: proxy.port }), { isTextProtocol: true }),
      }
    }

    test('commits, returns the result, and leaves the connection as it was', async () => {
      const { guard, query, countListeners } = await open()
      const before = [await query(sql.settingsSql), countListeners()]
      const result = await locks.run(name, (lease) =>
        guard.transaction(lease, (execute) => write(execute).then(() => 'done')),
      )
      expect([result, await readWrites(), warnings]).toEqual(['done', [1], []])
      expect([await query(sql.settingsSql), countListeners()]).toEqual(before)
    })

    test('rolls back if the function throws, and leaves the connection as it was', async () => {
      const { guard, query, countListeners } = await open()
      const before = [await query(sql.settingsSql), countListeners()]
      const error = new Error('declined')
      await expect(
        guard.transaction(holder(1n), (execute) =>
          write(execute).then(() => Promise.reject(error)),
        ),
      ).rejects.toBe(error)
      expect([await query(sql.settingsSql), countListeners()]).toEqual(before)
      expect(await readWrites()).toEqual([])
    })

    test('rejects a multi-lease with one stale token, and does not call the function', async () => {
      const { guard } = await open()
      const fn = vi.fn<() => void>()
      await locks.run([`${name}:b`, `${name}:a`], async (lease) => {
        await guard.transaction(lease, write)
        await guard.transaction(holder(2n ** 53n - 1n, `${name}:b`), ignore)
        await expect(guard.transaction(lease, fn)).rejects.toMatchObject({
          code: 'STALE_FENCING_TOKEN',
          lockName: `${name}:b`,
        })
      })
      expect([fn.mock.calls, await readWrites()]).toEqual([[], [1]])
    })

    test('creates its table whenever it is missing, and warns', async () => {
      const { guard } = await open()
      for (const id of [1, 2]) {
        await db.admin.query(sql.dropSql)
        await locks.run(name, (lease) => guard.transaction(lease, (tx) => write(tx, id)))
      }
      expect(await readWrites()).toEqual([1, 2])
      expect(warnings).toEqual(Array(2).fill(expect.stringContaining('FENCING_TABLE_CREATED')))
    })

    test('the table outlives a rollback, and a holder warns through the process', async () => {
      const emitWarning = vi.spyOn(process, 'emitWarning').mockImplementation(ignore)
      onTestFinished(() => emitWarning.mockRestore())
      await db.admin.query(sql.dropSql)
      const guard = await openGuard()
      const failure = guard.transaction(holder(1n), (execute) => execute('typo'))
      await expect(failure).rejects.toThrow(/typo/)
      expect(await readRows(`SELECT x FROM ${table}`)).toHaveLength(isBuiltIn ? 1 : 0)
      expect(emitWarning.mock.calls).toMatchObject([
        [expect.any(String), { code: 'HOLDFAST_FENCING_TABLE_CREATED' }],
      ])
    })

    test('several pools may race to create the table', async () => {
      const racers = await Promise.all([1, 2, 3, 4].map(async (id) => ({ id, ...(await open()) })))
      await Promise.all(racers.map(({ query }) => query('SELECT 1')))
      await db.admin.query(sql.dropSql)
      await Promise.all(
        racers.map(({ id, guard }) =>
          locks.run(`${name}:${id}`, (lease) => guard.transaction(lease, (tx) => write(tx, id))),
        ),
      )
      expect(await readWrites()).toEqual([1, 2, 3, 4])
    })

    // PgBouncer logs in as one user.
    test.skipIf(isPooled)(
      'without the permission to create the table, the error has SQL that is enough',
      async () => {
        await db.admin.query(sql.dropSql)
        const { guard } = await open(getUrl({ user: 'limited' }))
        const error = await guard.transaction(holder(1n), write).catch((thrown: Error) => thrown)
        expect(error).toMatchObject({ code: 'PERMISSION_DENIED' })
        // A message indents its further lines. The driver's error before the SQL may have several.
        const quotedSql = (error as Error).message.replace(/^.*Run this statement[^\n]*\n */s, '')
        expect(quotedSql.split(/\n */)).toEqual(sqlGuard(dialect).schema.split(/\n */))
        for (const statement of [quotedSql, ...sql.grantSql]) await db.admin.query(statement)
        await guard.transaction(holder(1n), write)
        expect(await readWrites()).toEqual([1])
      },
    )

    test.runIf(isPostgres)('a caught error is not reported as a commit', async () => {
      const guard = await openGuard()
      const swallowing = guard.transaction(holder(1n), async (execute) => {
        for (const id of [1, 1, 2]) await write(execute, id).catch(ignore)
      })
      await expect(swallowing).rejects.toMatchObject({
        code: 'ROLLED_BACK',
        cause: expect.toSatisfy(
          (cause) => getSqlState(cause) === (showsErrors ? '23505' : '25P02'),
        ),
      })
      expect(await readWrites()).toEqual([])
    })

    // postgres.js fails a transaction after any error, except in its own `savepoint`.
    test.skipIf(clientName.endsWith('postgres.js'))(
      'a caught error that leaves the transaction intact does not stop the commit',
      async () => {
        await (
          await openGuard()
        ).transaction(holder(1n), async (execute) => {
          await write(execute)
          await execute('SAVEPOINT attempt')
          await write(execute).catch(() => execute('ROLLBACK TO SAVEPOINT attempt'))
          await write(execute, 2)
        })
        expect(await readWrites()).toEqual([1, 2])
      },
    )

    test.runIf(!isPostgres)('after a caught deadlock, later statements do not commit', async () => {
      const rival = closeAfterTest(await openAdmin())
      await rival.query('BEGIN')
      // InnoDB rolls back the transaction that has written less.
      const rows = Array.from({ length: 50 }, (_row, index) => `(${index + 10}, 0)`)
      await rival.query(`INSERT INTO account VALUES ${rows.join()}`)
      await rival.query('UPDATE account SET balance = 0 WHERE id = 2')
      const guard = await openGuard()
      const swallowing = guard.transaction(holder(1n), async (execute) => {
        await write(execute)
        await execute('UPDATE account SET balance = 1 WHERE id = 1')
        await Promise.all([
          rival.query('UPDATE account SET balance = 0 WHERE id = 1'),
          execute('UPDATE account SET balance = 1 WHERE id = 2').catch(ignore),
          // A driver may have queued this one before the deadlock is known.
          write(execute, 2).catch(ignore),
        ])
        await expect(write(execute, 3)).rejects.toThrow(/./)
      })
      // Without the error, a rollback looks the same as a commit by a procedure.
      const cause: unknown = expect.toSatisfy((error) => getSqlState(error) === '1213')
      const expected = showsErrors ? { code: 'ROLLED_BACK', cause } : { code: 'UNKNOWN' }
      // MikroORM's flush is one more call in the function, so it rethrows the deadlock.
      await expect(swallowing).rejects.toMatchObject(
        clientName === 'MikroORM' ? { errno: 1213 } : expected,
      )
      expect(await readWrites()).toEqual([])
    })

    test
      .runIf(isBuiltIn)
      .for(['COMMIT', ' rollback', 'BEGIN', ...(isPostgres ? [] : ['TRUNCATE account'])])(
      'refuses %s in the function, and rolls back even if that error is caught',
      async (statement) => {
        const guard = await openGuard()
        const ending = guard.transaction(holder(1n), async (execute) => {
          await write(execute)
          await execute(statement).catch(ignore)
          await write(execute, 2)
        })
        await expect(ending).rejects.toThrow(/does not allow [A-Z]+, after which/)
        expect(await readWrites()).toEqual([])
      },
    )

    test('a commit by a script or a procedure is reported', async () => {
      const guard = await openGuard()
      const ending = guard.transaction(holder(1n), async (execute) => {
        await execute(sql.hiddenCommitSql)
        if (!isPostgres) await write(execute)
      })
      await expect(ending).rejects.toMatchObject({
        code: 'UNKNOWN',
        message: expect.stringContaining('partly committed'),
      })
      expect(await readWrites()).toEqual([])
    })

    test.runIf(isPostgres)('an error after a hidden commit is not called a rollback', async () => {
      const guard = await openGuard()
      const transacting = guard.transaction(holder(1n), async (execute) => {
        await execute(sql.hiddenCommitSql)
        await execute('SELECT 1 / 0').catch(ignore)
      })
      await expect(transacting).rejects.toMatchObject({ code: 'UNKNOWN' })
    })

    test.for([
      ['throws', () => Promise.reject(new Error('not found'))],
      ['fails in a statement', (execute: Execute) => write(execute)],
    ] as const)(
      'if the function %s, its writes are undone, and a built-in client keeps the check',
      async ([, fail]) => {
        const guard = await openGuard()
        await guard.transaction(holder(1n), ignore)
        await expect(
          guard.transaction(holder(2n), (execute) => write(execute).then(() => fail(execute))),
        ).rejects.not.toBeInstanceOf(HoldfastError)
        expect(await readWrites()).toEqual([])
        const outcome = await guard.transaction(holder(1n), () => 'accepted').catch(getErrorCode)
        expect(outcome).toBe(isBuiltIn ? 'STALE_FENCING_TOKEN' : 'accepted')
      },
    )

    test('a stale holder that waits behind a failed read is rejected, if that has fenced first', async () => {
      const [guard, staleGuard] = [await openGuard(), await openGuard()]
      if (!isBuiltIn) await guard.transaction(holder(2n), ignore)
      let stale!: Promise<unknown>
      const reading = guard.transaction(holder(2n), async () => {
        stale = outsideTransactions(() =>
          staleGuard.transaction(holder(1n), write).catch(getErrorCode),
        )
        await expect.poll(() => readRows(sql.blockedChecksSql), POLLING).toHaveLength(1)
        throw new Error('not found')
      })
      await expect(reading).rejects.toThrow('not found')
      expect([await stale, await readWrites()]).toEqual(['STALE_FENCING_TOKEN', []])
    })

    test('statements that are still running when the function throws are undone too', async () => {
      const guard = await openGuard()
      let loop!: Promise<unknown>
      const failing = guard.transaction(holder(1n), (execute) => {
        loop = (async () => {
          for (let id = 2; ; id += 1) await write(execute, id)
        })()
        return Promise.all([loop, write(execute).then(() => write(execute))])
      })
      await expect(failing).rejects.toSatisfy((error) => /23505|1062/.test(getSqlState(error)))
      await expect(loop).rejects.toThrow(/./)
      expect(await readWrites()).toEqual([])
    })

    test('a kept check is no commit: the lease cannot go on once it is lost', async () => {
      const guard = await openGuard()
      const fn = vi.fn<() => void>()
      const running = locks.run(name, async (lease) => {
        await guard.transaction(lease, () => Promise.reject(new Error('not found'))).catch(ignore)
        await lose(lease)
        await guard.transaction(lease, fn).catch(ignore)
      })
      await expect(running).rejects.toMatchObject({ code: 'LEASE_LOST' })
      expect(fn).not.toHaveBeenCalled()
    })

    test.runIf(isBuiltIn)(
      'a read whose check may not have committed does not report its own error',
      async () => {
        const { proxy, guard } = await openProxied()
        proxy.resetWhen = (text) => COMMIT.test(text)
        const cause = new Error('not found')
        await expect(
          guard.transaction(holder(1n), () => Promise.reject(cause)),
        ).rejects.toMatchObject({
          code: 'UNAVAILABLE',
          cause,
        })
        proxy.heal()
      },
    )

    test('a lease that is lost while it waits for a connection begins no transaction', async () => {
      const guard = await openGuard()
      const fn = vi.fn<() => void>()
      const lease = await locks.acquire(name)
      let waiting!: Promise<unknown>
      await guard.transaction(holder(1n, `${name}:other`), async () => {
        waiting = guard.transaction(lease, fn).catch(getErrorCode)
        await lose(lease)
      })
      expect([await waiting, fn.mock.calls]).toEqual(['LEASE_LOST', []])
    })

    test.for(['serializable', 'RepeatableRead', 'read committed'] as const)(
      'runs at the isolation level %s, and only that transaction does',
      async (isolationLevel) => {
        const { guard, query } = await open()
        const before = await query(sql.settingsSql)
        // MySQL does not show the level of an open transaction, so go by its effects.
        const observe = async (execute: Execute) => {
          const read = async () =>
            JSON.stringify(await execute('SELECT * FROM account WHERE id = 1'))
          const first = await read()
          const isLocked = await db.admin.query(sql.probeUpdateSql).then(
            () => false,
            () => true,
          )
          if (isPostgres)
            return Object.values(((await execute('SHOW transaction_isolation')) as object[])[0]!)[0]
          if (isLocked) return 'serializable'
          return first === (await read()) ? 'repeatable read' : 'read committed'
        }
        expect(await guard.transaction(holder(1n), observe, { isolationLevel })).toBe(
          isolationLevel.replace('Read', ' read').toLowerCase(),
        )
        expect(await guard.transaction(holder(1n), observe)).toBe(
          isPostgres ? 'read committed' : 'repeatable read',
        )
        expect(await query(sql.settingsSql)).toEqual(before)
      },
    )

    test('rejects an unknown option or level, and does not call the function', async () => {
      const guard = await openGuard()
      const fn = vi.fn<() => void>()
      const ownOptions = clientName === 'Prisma 7' ? [{ timeout: 0 }] : [{ timeout: 1000 }]
      for (const options of [
        { accessMode: 'read only' },
        { isolationLevel: 'Snapshot' },
        'serializable',
        null,
        ...ownOptions,
      ])
        await expect(guard.transaction(holder(1n), fn, options as never)).rejects.toMatchObject({
          code: 'INVALID_ARGUMENT',
        })
      expect(fn).not.toHaveBeenCalled()
    })

    test.runIf(isPostgres)(
      'a commit that the server refuses gives its error, not an unknown outcome',
      async () => {
        await db.admin.query(
          'CREATE TABLE IF NOT EXISTS late (id int UNIQUE DEFERRABLE INITIALLY DEFERRED)',
        )
        const guard = await openGuard()
        const error = await guard
          .transaction(holder(1n), (execute) => execute('INSERT INTO late VALUES (1), (1)'))
          .catch((thrown: unknown) => thrown)
        expect(error).not.toBeInstanceOf(HoldfastError)
        expect(getSqlState(error)).toBe('23505')
      },
    )

    test('a name is sent as data, and means the same lock as for sqlGuard', async () => {
      const oddName = `${name} José's $1 $& ? :a \\`
      await (await openGuard()).transaction(holder(2n, oddName), ignore)
      const checking = sqlGuard(dialect).check(holder(1n, oddName), async (text, params) => {
        const result = await db.admin.query(text, params)
        return ((result as { rows?: object[] }).rows ?? (result as object[][])[0])!
      })
      await expect(checking).rejects.toMatchObject({ code: 'STALE_FENCING_TOKEN' })
    })

    test('guards notice their nesting on one database, but may be nested on two', async () => {
      const { guard, createGuard } = await open()
      const onAnotherPool = await openGuard()
      const onAnotherDatabase = await openGuard(getUrl({ database: 'other' }))
      await locks.run(name, (lease) =>
        guard.transaction(lease, async (execute) => {
          for (const nested of [createGuard(), onAnotherPool])
            await expect(nested.transaction(lease, write)).rejects.toThrow('would deadlock')
          await onAnotherDatabase.transaction(lease, ignore)
          await write(execute, 2)
        }),
      )
      expect(await readWrites()).toEqual([2])
    })

    test('tx cannot write after its end, not even into the next transaction', async () => {
      const { guard } = await open()
      const leaked = await guard.transaction(holder(1n), (execute) => execute)
      await expect(write(leaked)).rejects.toThrow(/./)
      await guard.transaction(holder(2n), () => expect(write(leaked)).rejects.toThrow(/./))
      expect(await readWrites()).toEqual([])
    })

    test('refuses a nested transaction of the same lock, but not a later one', async () => {
      const { guard } = await open()
      const runInContext = await guard.transaction(holder(1n), async () => {
        await expect(guard.transaction(holder(1n), write)).rejects.toThrow('would deadlock')
        return AsyncLocalStorage.snapshot()
      })
      await runInContext(() => guard.transaction(holder(1n), write))
      expect(await readWrites()).toEqual([1])
    })

    // On PostgreSQL, a built-in client sends only one commit. So does a pool of `mysql2`.
    const hasTwoCommits = !isBuiltIn || (!isPostgres && !['mysql2', 'Drizzle'].includes(clientName))
    const laterStatements: [string, RegExp][] = [['the next statement', /./]]
    if (hasTwoCommits) laterStatements.push(["the client's commit", COMMIT])
    test.runIf(!isPostgres || !isBuiltIn).for(laterStatements)(
      'resolves if the guard has committed, and the connection is lost at %s',
      async ([, statement]) => {
        const { proxy, guard } = await openProxied()
        let hasReset = false
        proxy.resetWhen = (text) => {
          if (COMMIT.test(text))
            proxy.resetWhen = (next) => !hasReset && (hasReset = statement.test(next))
          return false
        }
        await guard.transaction(holder(1n), write).finally(() => proxy.heal())
        expect([hasReset, await readWrites()]).toEqual([true, [1]])
      },
    )

    test('a lost reply to the commit is reported as an unknown outcome', async () => {
      const { proxy, guard } = await openProxied()
      proxy.resetWhen = (text) => COMMIT.test(text)
      await expect(guard.transaction(holder(1n), write)).rejects.toMatchObject({
        code: 'UNKNOWN',
        message: expect.stringContaining('may or may not have committed'),
      })
      proxy.heal()
      await expect.poll(readWrites, POLLING).toEqual([1])
    })

    describe.each(
      [
        { duration: 'briefly', outlast: () => Promise.resolve() },
        // Timers fire in order, so this one outlasts `grace` on a busy machine too.
        { duration: 'for longer than grace', outlast: () => sleep(3 * GRACE_MS) },
      ].slice(0, untimedOnly ? 1 : undefined),
    )('if the lease is lost $duration', ({ outlast }) => {
      /** Returns what the caller of `run` is told, and what is written once all work has ended. */
      async function observe(fn: (lease: Lease) => Promise<unknown>): Promise<unknown[]> {
        let work: Promise<unknown> | undefined
        const outcome = await locks
          .run(name, (lease) => (work = fn(lease)))
          .then(
            () => 'success',
            (error: { code: string }) => error.code,
          )
        await work?.catch(ignore)
        return [outcome, await readWrites()]
      }

      test('before the transaction, run rejects and nothing is written', async () => {
        const { guard } = await open()
        const observed = await observe(async (lease) => {
          await lose(lease).then(outlast)
          await guard.transaction(lease, write)
        })
        expect(observed).toEqual(['LEASE_LOST', []])
      })

      test('while it waits for a connection, and a successor commits, run rejects', async () => {
        const { guard } = await open()
        const observed = await observe(async (lease) => {
          const blocker = guard.transaction(holder(1n, `${name}:other`), async () => {
            await lose(lease).then(outlast)
            await (await openGuard()).transaction(holder(lease.fencingToken + 1n), ignore)
          })
          await Promise.all([blocker, guard.transaction(lease, write)])
        })
        expect(observed).toEqual([expect.stringMatching(/STALE_FENCING_TOKEN|LEASE_LOST/), []])
      })

      test('in the transaction, run rejects and nothing is written', async () => {
        const { guard } = await open()
        const observed = await observe((lease) =>
          guard.transaction(lease, async (execute) => {
            await lose(lease).then(outlast)
            await write(execute)
          }),
        )
        expect(observed).toEqual(['LEASE_LOST', []])
      })

      test('in a transaction that then fails, run rejects and nothing is written', async () => {
        const { guard } = await open()
        const observed = await observe((lease) =>
          guard.transaction(lease, async (execute) => {
            await write(execute)
            await lose(lease).then(outlast)
            lease.assertHeld()
          }),
        )
        expect(observed).toEqual(['LEASE_LOST', []])
      })

      test('during the commit, run resolves and the row is written', async () => {
        const { proxy, guard } = await openProxied()
        const observed = await observe((lease) => {
          void proxy.stall(COMMIT, 'up').then(async () => {
            await lose(lease).then(outlast)
            proxy.heal()
          })
          return guard.transaction(lease, write)
        })
        expect(observed).toEqual(['success', [1]])
        expect(warnings.join()).toContain('HOLDFAST_LEASE_LOST')
      })

      test('between the commit and its reply, run resolves and the row is written', async () => {
        const { proxy, guard } = await openProxied()
        proxy.resetWhen = (text) => {
          if (COMMIT.test(text)) proxy.blackhole('down')
          return false
        }
        const observed = await observe(async (lease) => {
          const committing = guard.transaction(lease, write)
          await expect.poll(readWrites, POLLING).toEqual([1])
          await lose(lease).then(outlast)
          // On MySQL, the client's own commit follows.
          proxy.resetWhen = undefined
          proxy.heal()
          await committing
        })
        expect(observed).toEqual(['success', [1]])
      })

      test('after the commit, run rejects if the function goes on', async () => {
        const { guard } = await open()
        const observed = await observe(async (lease) => {
          await guard.transaction(lease, write)
          await lose(lease).then(outlast)
          await sleep(1)
        })
        expect(observed).toEqual(['LEASE_LOST', [1]])
      })
    })

    if (untimedOnly) return

    test.for(['returns', 'runs a statement'])(
      'an idle timeout gives an error if the function then %s, and the pool recovers',
      async (next) => {
        const { guard, createGuard } = await open()
        // Only this transaction gets the short timeout, which a busy machine can exceed too.
        const idle = createGuard({ idleTimeout: 300 }).transaction(holder(1n), async (execute) => {
          await write(execute)
          await expect.poll(() => readRows(sql.openTransactionsSql), POLLING).toEqual([])
          if (next !== 'returns') await write(execute, 2)
        })
        await expect(idle).rejects.toMatchObject({
          code: 'UNAVAILABLE',
          message: expect.stringMatching(/rolled back.*idleTimeout \(300 ?ms\)/s),
          cause: expect.not.objectContaining({ code: 'UNKNOWN' }),
        })
        await guard.transaction(holder(1n), (execute) => write(execute, 3))
        expect(await readWrites()).toEqual([3])
      },
    )

    test('after the idle timeout, run and the pool do not wait for a function that hangs', async () => {
      const { guard } = await open(getUrl(), { idleTimeout: 100 })
      let transacting!: Promise<void>
      const running = locks.run(name, (lease) => {
        return (transacting = guard.transaction(lease, () => lose(lease).then(hang)))
      })
      await expect(running).rejects.toMatchObject({ code: 'UNAVAILABLE' })
      await expect(transacting).rejects.toMatchObject({ code: 'UNAVAILABLE' })
      await (await openGuard()).transaction(holder(1n, `${name}:other`), write)
      expect(await readWrites()).toEqual([1])
    })

    test('functions that wait for their own exhausted pool fail, and the pool recovers', async () => {
      const { guard, query } = await open(getUrl(), { idleTimeout: '1s' })
      let lateWrite!: Promise<unknown>
      const deadlocked = guard.transaction(holder(1n), (execute) => {
        return (lateWrite = query('SELECT 1').then(() => write(execute)))
      })
      await expect(deadlocked).rejects.toMatchObject({ code: 'UNAVAILABLE' })
      await expect(lateWrite).rejects.toThrow(/./)
      await write(query, 2)
      expect(await readWrites()).toEqual([2])
    })

    test('a holder that stalls in its transaction does not block its successor for ever', async () => {
      const stalled = await openGuard(getUrl(), { idleTimeout: '1s' })
      const successor = await openGuard()
      let succeeding!: Promise<unknown>
      const stalling = stalled.transaction(holder(1n), async (execute) => {
        await write(execute)
        // A nested call would be refused.
        await (succeeding = outsideTransactions(() =>
          successor.transaction(holder(2n), (tx) => write(tx, 2)),
        ))
        await write(execute, 3)
      })
      await expect(stalling).rejects.toMatchObject({ code: 'UNAVAILABLE' })
      await succeeding
      expect(await readWrites()).toEqual([2])
    })

    test('serializable readers that check at the same time each run once', async () => {
      const guard = await openGuard(getUrl(), { poolSize: 4 })
      const fn = vi.fn<() => Promise<void>>(() => sleep(20))
      await Promise.all(
        [1n, 2n, 3n, 4n].map((token) =>
          guard.transaction({ ...holder(token), mode: 'shared' }, fn, {
            isolationLevel: 'serializable',
          }),
        ),
      )
      expect(fn).toHaveBeenCalledTimes(4)
    })
  })
}
