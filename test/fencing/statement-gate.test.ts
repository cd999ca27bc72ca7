import { setImmediate as nextTurn } from 'node:timers/promises'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { TRANSACTION_DIALECTS } from '../../src/fencing/transaction/dialects.ts'
import { getStatementText, StatementGate } from '../../src/fencing/transaction/statement-gate.ts'
import { StatementSender } from '../../src/fencing/transaction/statement-sender.ts'

const LATE = 'of "seat" was used after its function had ended'
const ignore = (): void => {}

/** Returns the gate of a function that is still running. */
function openGate(dialect: 'postgres' | 'mysql' = 'postgres'): StatementGate {
  const gate = new StatementGate('seat', TRANSACTION_DIALECTS[dialect].implicitCommit)
  void gate.openDuring(() => new Promise(ignore))
  return gate
}

describe.each(['postgres', 'mysql'] as const)('on %s', (dialect) => {
  const control = [
    'begin',
    'start  transaction',
    '\n COMMIT',
    'end',
    'abort',
    'rollback',
    'rollback work',
  ]
  const ddl = [
    'alter table a',
    ' CREATE table a',
    'drop table a',
    'lock tables a',
    'rename table a',
    'truncate a',
  ]
  const harmless = [
    "SELECT 'commit', 'drop'",
    'BEGIN  NOT ATOMIC SELECT 1; END',
    'ROLLBACK  TO a',
    'rollback  work to savepoint a',
    'CREATE  TEMPORARY TABLE a',
    'create or  replace  temporary table a',
  ]

  test.for([...control, ...ddl, ...harmless])(
    '%j is sent unless it ends the transaction',
    async (sql) => {
      const isRefused = control.includes(sql) || (dialect === 'mysql' && ddl.includes(sql))
      const refusal = `does not allow ${sql.trim().split(' ')[0]!.toUpperCase()}`
      for (const statement of [sql, { text: sql }, { sql }]) {
        const gate = openGate(dialect)
        const send = vi.fn<() => Promise<string>>(async () => 'sent')
        const outcome = await (gate.pass(statement, send) as Promise<string>).catch(String)
        expect(outcome).toContain(isRefused ? refusal : 'sent')
        expect(send).toHaveBeenCalledTimes(isRefused ? 0 : 1)
      }
    },
  )
})

test("the arguments of an ORM's model call have no SQL text", () => {
  for (const args of [undefined, { where: { id: 1 } }, { text: 7 }])
    expect(getStatementText(args)).toBe('')
})

test('on MySQL, the late statements of a client that bypasses the gate are read-only', async () => {
  const transaction = { query: async () => [], lend: () => Promise.reject(new Error('unused')) }
  const sender = new StatementSender(transaction, async (request) => request())
  const { restoreSqls } = await TRANSACTION_DIALECTS.mysql.begin(sender, {
    isBare: false,
    isolationLevel: undefined,
    idleTimeoutMs: 1000,
    expectsLateStatements: true,
  })
  expect(restoreSqls).toContain('START TRANSACTION READ ONLY')
})

test('is open only while the function runs, and remembers its first refusal', async () => {
  const gate = new StatementGate('seat', undefined)
  expect(() => gate.assertAllowed('SELECT 1')).toThrow(LATE)
  await expect(gate.openDuring(() => gate.assertAllowed('COMMIT'))).rejects.toThrow('not allow')
  expect(() => gate.assertNothingRefused()).toThrow(LATE)
  expect(await gate.openDuring(() => gate.isOpen)).toBe(true)
  expect(() => gate.passCall(ignore)).toThrow(LATE)
})

test.for(['statement', 'call'])(
  'closes at once, waits for a %s in flight, and is idle during a call',
  async (kind) => {
    vi.useFakeTimers({ toFake: ['hrtime'] })
    onTestFinished(() => void vi.useRealTimers())
    const gate = openGate()
    let reply!: () => void
    const send = () => new Promise<void>((resolve) => (reply = resolve))
    vi.advanceTimersByTime(1000)
    const sent = kind === 'call' ? gate.passCall(send) : gate.pass('SELECT 1', send)
    vi.advanceTimersByTime(500)
    expect(gate.idleMs).toBe(kind === 'call' ? 500 : 0)
    const closing = gate.close()
    expect(() => gate.assertAllowed('SELECT 1')).toThrow(LATE)
    expect(await Promise.race([closing, nextTurn('waits')])).toBe('waits')
    reply()
    await Promise.all([closing, sent])
    vi.advanceTimersByTime(200)
    expect(gate.idleMs).toBe(200)
  },
)

test('keeps the cause of a failure, and sends nothing after MySQL has rolled back', async () => {
  const gate = openGate('mysql')
  const fail = (reply: object) =>
    expect(gate.pass('SELECT 1', () => Promise.reject(reply))).rejects.toBe(reply)
  const [duplicate, deadlock] = [{ errno: 1062 }, { errno: 1213 }]
  for (const error of [duplicate, { errno: 1792 }, { severity: 'ERROR', code: '25P02' }])
    await fail(error)
  expect(gate.lastFailure).toBe(duplicate)
  await fail(deadlock)
  await expect(gate.pass('SELECT 1', async () => 'sent')).rejects.toBe(deadlock)
})

test('the view of a connection gates its statements, and refuses to end its transaction', async () => {
  const gate = openGate()
  const endings = [
    'beginTransaction',
    'commit',
    'rollback',
    'release',
    'end',
    'destroy',
    'reset',
    'changeUser',
    Symbol.asyncDispose,
  ]
  const execute = async (_statement: unknown) => 'sent'
  const view = gate.wrapConnection({
    ...Object.fromEntries(endings.map((key) => [key, ignore])),
    query: execute,
    execute,
    prepare: async (_sql: string) => ({ execute }),
    escape: (text: string) => `'${text}'`,
  })
  for (const key of endings) expect(Reflect.get(view, key)).toThrow(`allow ${String(key)}()`)
  const prepared = await view.prepare('SELECT ?')
  expect(await prepared.execute('commit')).toBe('sent')
  await gate.close()
  for (const send of [view.query, view.execute, view.prepare, prepared.execute])
    await expect(send('SELECT 1')).rejects.toThrow(LATE)
  expect(view.escape('a')).toBe("'a'")
})

test('the view of an unknown object gates each call, also on what refers to that object', async () => {
  class Transaction {
    #schema = 'public'
    readonly runner = {}
    readonly parent = null
    get schema(): string {
      return this.#schema
    }
    set schema(schema: string) {
      this.#schema = schema
    }
    create<T>(build: (tx: this) => T): T {
      return build(this)
    }
  }
  const gate = openGate()
  const view = gate.wrapUnknown(new Transaction())
  view.schema = 'app'
  expect([view.create((tx) => tx.schema), view.constructor]).toEqual(['app', Transaction])
  const repositories = [
    view.create((tx) => ({ tx, name: 'a', save: ignore })),
    view.create(({ runner }) => ({ runner, save: ignore })),
  ]
  const self = view.create((tx) => tx)
  const entity = { parent: null, save: ignore }
  for (const value of [entity, null]) expect(view.create(() => value)).toBe(value)
  const lazyQuery = view.create((tx) =>
    Object.assign(Object.create(Promise.prototype, { constructor: {} }), { tx }),
  )
  await gate.close()
  for (const call of [() => self.create(ignore), ...repositories.map(({ save }) => save)])
    expect(call).toThrow(LATE)
  expect(lazyQuery.then).toBe(Promise.prototype.then)
})
