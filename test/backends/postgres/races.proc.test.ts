/**
 * Tests the functions in the database for races. Each pair of commands runs in turn, in overlapping
 * transactions and as one batch, and the outcomes must be equal.
 *
 * Nothing depends on timing: the clock stands still, a row lock has no timeout, and the first
 * transaction commits only when the second one is blocked or done.
 */

import pg from 'pg'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { buildInstallStatement } from '../../../src/backends/postgres/install.ts'
import { until } from '../../harness/clocks/host-clock.ts'
import { DatabaseServer, POSTGRES } from '../../harness/servers/database.ts'

const NOW_US = 1e15
const TTL_US = 60e6
const DAY_US = 24 * 3600e6

const acquire = (owner: string, weight: number) => ({
  op: 'acquire',
  owner_token: owner,
  weight,
  capacity: 2,
  blocking: true,
  ttl_us: TTL_US,
  waiter_ttl_us: 4 * TTL_US,
  claim_timeout_us: 2 * TTL_US,
  channel: 'events',
})
const renew = (owner: string) => ({ op: 'renew', owner_token: owner, ttl_us: 3 * TTL_US })
const release = (owner: string) => ({
  op: 'release',
  owner_token: owner,
  retain_us: 0,
  tombstone: false,
  durable: false,
})

interface State {
  readonly name: string
  /** The commands that lead to the state. `a` is the first request, and `b` the second. */
  readonly setup: readonly object[]
  /** How long ago they ran. */
  readonly ageUs: number
}

const STATES: readonly State[] = [
  { name: 'new', setup: [], ageUs: 0 },
  { name: 'free', setup: [acquire('a', 1), release('a')], ageUs: 1000 },
  { name: 'held', setup: [acquire('a', 1)], ageUs: 1000 },
  { name: 'shared', setup: [acquire('a', 1), acquire('b', 1)], ageUs: 1000 },
  { name: 'contended', setup: [acquire('a', 1), acquire('b', 2)], ageUs: 1000 },
  // The holder does not expire within the waiter's claim timeout, so a poll writes nothing.
  {
    name: 'contended outside a roll call',
    setup: [acquire('a', 1), { ...acquire('b', 2), claim_timeout_us: TTL_US / 2 }],
    ageUs: 1000,
  },
  { name: 'unclaimed', setup: [acquire('a', 1), acquire('b', 2), release('a')], ageUs: 1000 },
  { name: 'expired', setup: [acquire('a', 1), acquire('b', 2)], ageUs: TTL_US },
]

const listCommands = ({ ageUs }: State): readonly object[] => [
  acquire('c', 1),
  acquire('d', 2),
  { ...acquire('e', 2), blocking: false },
  renew('a'),
  renew('b'),
  release('a'),
  release('b'),
  { ...release('a'), retain_us: TTL_US },
  { ...release('c'), tombstone: true },
  { op: 'forceRelease', fencing_token: NOW_US - ageUs },
]

interface Call {
  /** `null` if the row was locked, and the call did not wait for it. */
  readonly replies: readonly unknown[] | null
  readonly isDurable: boolean
}

const formatCall = (commands: readonly object[], waitForRow = true): string =>
  `SELECT holdfast.execute_1('${JSON.stringify([{ name: 'lock', commands }])}', ${waitForRow},
      current_setting('test.now')::bigint)::json->0 AS replies,
    current_setting('synchronous_commit') = 'on' AS "isDurable"`

const READ_TABLES_SQL = `SELECT
  (SELECT to_jsonb(names) FROM holdfast.names) AS queue,
  ARRAY(SELECT to_jsonb(requests) || jsonb_build_object('holds', fencing_token <= last_granted_token)
    FROM holdfast.requests LEFT JOIN holdfast.names USING (name) ORDER BY fencing_token) AS requests,
  ARRAY(SELECT to_jsonb(tombstones) FROM holdfast.tombstones ORDER BY owner_token) AS tombstones`

describe.skipIf(DatabaseServer.isMissing(POSTGRES))('postgres', () => {
  let server: DatabaseServer
  let one: pg.Client
  let other: pg.Client

  beforeAll(async () => {
    server = await DatabaseServer.start(POSTGRES)
    const config = {
      connectionString: `postgres://test@127.0.0.1:${server.port}/postgres`,
      // A commit is then durable only if the function asks for it.
      options: `-c test.now=${NOW_US} -c synchronous_commit=off`,
    }
    ;[one, other] = [new pg.Client(config), new pg.Client(config)]
    await Promise.all([one.connect(), other.connect()])
    await one.query(buildInstallStatement('holdfast', "current_setting('test.now')::bigint"))
    await one.query('ALTER FUNCTION holdfast.command_1 SET lock_timeout = 0')
  })
  afterAll(async () => {
    await Promise.all([one?.end(), other?.end()])
    await server?.end()
  })

  const call = async (client: pg.Client, sql: string): Promise<Call> =>
    (await client.query<Call>(sql)).rows[0]!

  /** Runs calls on a lock in the given state, and returns all that they have replied and stored. */
  async function observe({ setup, ageUs }: State, run: () => Promise<readonly Call[]>) {
    await one.query(`
      DELETE FROM holdfast.names; DELETE FROM holdfast.requests; DELETE FROM holdfast.tombstones;
      SET LOCAL test.now = '${NOW_US - ageUs}';
      ${formatCall(setup)}`)
    return { calls: await run(), tables: (await one.query(READ_TABLES_SQL)).rows }
  }

  const runInTurn = async (first: string, second: string): Promise<Call[]> => [
    await call(one, first),
    await call(one, second),
  ]

  /** Starts the second statement while the transaction of the first one is still open. */
  async function runOverlapping(first: string, second: string): Promise<[Call, Call]> {
    await one.query('BEGIN')
    const earlier = await call(one, first)
    let isDone = false
    const later = call(other, second).finally(() => (isDone = true))
    const isBlocked = async (): Promise<boolean> =>
      (await one.query('SELECT FROM pg_locks WHERE NOT granted')).rowCount !== 0
    await until(async () => isDone || (await isBlocked()), 'the second statement', 60_000, 0)
    await one.query('COMMIT')
    return [earlier, await later]
  }

  test.for(STATES)(
    'each pair of commands is serializable on a lock that is $name',
    async (state) => {
      const commands = listCommands(state)
      for (const first of commands)
        for (const second of commands) {
          const pair = JSON.stringify([first, second])
          const [firstSql, secondSql] = [formatCall([first]), formatCall([second])]
          const inTurn = await observe(state, () => runInTurn(firstSql, secondSql))

          // A waiter's poll does not wait for the name's row, so it may precede a command that has
          // not committed. Either order is right: that command's caller has no reply yet, "waiting"
          // grants nothing, and a promotion notifies the waiter, which then polls again.
          const orders = [inTurn]
          if (state.name.startsWith('contended') && secondSql === formatCall([renew('b')]))
            orders.push(
              await observe(state, async () => (await runInTurn(secondSql, firstSql)).toReversed()),
            )

          const overlapping = await observe(state, () => runOverlapping(firstSql, secondSql))
          expect(orders, `overlapping ${pair}`).toContainEqual(overlapping)

          // A batch for several names skips a locked row, and the client sends its commands again.
          const skipping = await observe(state, async () => {
            const [earlier, later] = await runOverlapping(firstSql, formatCall([second], false))
            return [earlier, later.replies ? later : await call(other, secondSql)]
          })
          expect(orders, `skipping ${pair}`).toContainEqual(skipping)

          const batch = await observe(state, async () => [
            await call(one, formatCall([first, second])),
          ])
          const replies = inTurn.calls.flatMap((each) => each.replies)
          const isDurable = inTurn.calls.some((each) => each.isDurable)
          expect(batch, `batch ${pair}`).toEqual({ ...inTurn, calls: [{ replies, isDurable }] })
        }
    },
  )

  test.for([
    ['a poll counts for the roll call', renew('b'), { ...acquire('c', 2), blocking: false }],
    ['a renewal counts for a consistent read', renew('a'), { op: 'inspect', linearizable: true }],
  ] as const)('%s, even if it commits after the expiry', async ([, timely, late]) => {
    const setup = [acquire('a', 1), { ...acquire('b', 2), claim_timeout_us: TTL_US / 2 }]
    const state = { name: 'about to expire', setup, ageUs: TTL_US - 1000 }
    const [first, second] = [formatCall([timely]), formatCall([late])]
    await other.query(`SET test.now = '${NOW_US + 2000}'`)
    onTestFinished(async () => void (await other.query('RESET test.now')))
    expect(await observe(state, () => runOverlapping(first, second))).toEqual(
      await observe(state, async () => [await call(one, first), await call(other, second)]),
    )
  })

  // A plain inspection takes no row lock, so it may come first although it began later.
  test.for(STATES)(
    'an inspection sees a lock that is $name before or after a command',
    async (state) => {
      const inspect = { op: 'inspect' }
      const inspectSql = formatCall([inspect])
      const getRequests = ({ replies }: Call): unknown => (replies!.at(-1) as unknown[])[2]
      for (const command of listCommands(state)) {
        const sql = formatCall([command])
        const before = await observe(state, () => runInTurn(inspectSql, sql))
        const after = await observe(state, () => runInTurn(sql, inspectSql))
        const during = await observe(state, () => runOverlapping(sql, inspectSql))
        const batch = await observe(state, async () => [
          await call(one, formatCall([command, inspect])),
        ])
        expect(await observe(state, () => runOverlapping(inspectSql, sql)), sql).toEqual(before)
        for (const { tables } of [before, during, batch]) expect(tables, sql).toEqual(after.tables)
        const [seenBefore, seenAfter] = [before.calls[0]!, after.calls[1]!].map(getRequests)
        expect([seenBefore, seenAfter], sql).toContainEqual(getRequests(during.calls[1]!))
        expect(getRequests(batch.calls[0]!), sql).toEqual(seenAfter)
        expect(batch.calls[0]!.isDurable, sql).toBe(after.calls[0]!.isDurable)
      }
    },
  )

  test.for(STATES.slice(1))(
    'the deletion of a name that was left $name loses no concurrent grant',
    async (state) => {
      const unused = { ...state, ageUs: 2 * DAY_US }
      const grant = formatCall([acquire('c', 2)])
      const deletion = `SELECT holdfast.delete_unused_names_1(${NOW_US})`
      // The deletion samples one page, so the table must have no other.
      await one.query('TRUNCATE holdfast.names')
      const deleted = await observe(unused, async () => [await call(one, deletion)])
      expect(deleted.tables).toMatchObject([{ queue: null, requests: [] }])
      for (const [first, second] of [
        [grant, deletion],
        [deletion, grant],
      ] as const) {
        await one.query('TRUNCATE holdfast.names')
        const inTurn = await observe(unused, () => runInTurn(first, second))
        expect(inTurn.tables).toMatchObject([{ queue: { head: { owner_token: 'c' } } }])
        expect(await observe(unused, () => runOverlapping(first, second))).toEqual(inTurn)
      }
    },
  )
})
