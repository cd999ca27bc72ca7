/** The shapes of these errors are those of real clients. outage.test.ts tests `isOutage`. */

import { expect, test } from 'vitest'
import * as sqlState from '../../src/fencing/transaction/sql-state.ts'

const { getSqlState, isOutage: _isOutage, ...predicates } = sqlState
const create = (message: string, fields: object = {}): Error =>
  Object.assign(new Error(message), fields)
const fromPostgres = (code: string): Error => create('failed', { code, severity: 'ERROR' })
const fromMysql = (errno: number): Error => create('failed', { code: 'ER_FAILED', errno })

test.for<[string, unknown, string]>([
  ['pg', fromPostgres('23505'), '23505'],
  ['mysql2', fromMysql(1062), '1062'],
  ['an ORM', create('failed', { cause: fromPostgres('40P01') }), '40P01'],
  [
    'Prisma',
    { code: 'P2010', meta: { driverAdapterError: { cause: { originalCode: '1213' } } } },
    '1213',
  ],
  ['a socket', create('write EPIPE', { code: 'EPIPE', errno: -4047 }), ''],
  ['nothing', undefined, ''],
])('finds the state in the error of %s', ([, error, state]) => {
  expect(getSqlState(error)).toBe(state)
})

const LOST = ['isDisconnected', 'reportsLostConnection'] as const

test.for<[string, Error[], readonly (keyof typeof predicates)[]]>([
  [
    'a regular reply',
    [fromPostgres('23505'), fromPostgres('57014'), ...[1062, 11213, 12130, 11053].map(fromMysql)],
    [],
  ],
  [
    'the end of a session on PostgreSQL',
    ['08006', '57P01', '25P03', '25P04'].map(fromPostgres),
    LOST,
  ],
  [
    'the end of a session on MySQL',
    [1053, 1152, 1159, 1160, 1927, 4031, 45013].map(fromMysql),
    LOST,
  ],
  [
    "a driver's lost connection",
    [
      create('Connection terminated unexpectedly'),
      create('write CONNECTION_CLOSED db:5432'),
      create('Client has encountered a connection error and is not queryable'),
      create('read ECONNRESET', { fatal: true }),
      create('read ECONNRESET', { query: 'COMMIT' }),
      create('write EPIPE', { name: 'SqlConnectionError' }),
    ],
    LOST,
  ],
  [
    "an error that may be a hook's",
    [create('read ECONNRESET'), create('COMMIT declined')],
    ['isDisconnected'],
  ],
  ['a conflict on PostgreSQL', ['40001', '40P01'].map(fromPostgres), ['isConflict']],
  [
    'a conflict on MySQL',
    [1213, 1020].map(fromMysql),
    ['explainsRollback', 'isConflict', 'isMysqlRollback'],
  ],
  ['a lock timeout on MySQL', [fromMysql(1205)], ['explainsRollback']],
  ['a failed transaction', [fromPostgres('25P02')], ['isInFailedTransaction']],
  ['a read-only session', [fromMysql(1792)], ['isReadOnlyError']],
  [
    'a suspended transaction',
    [create('failed', { code: 'RUNTIME.TRANSACTION_SUSPENDED' })],
    ['isDisconnected', 'isSuspended'],
  ],
])('classifies %s', ([, errors, expected]) => {
  for (const error of errors) {
    const matches = Object.entries(predicates).filter(([, predicate]) => predicate(error))
    expect(matches.map(([name]) => name).sort(), JSON.stringify(error)).toEqual(expected)
  }
})
