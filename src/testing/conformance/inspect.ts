/** Tests of what people see and do: look, list, evict, diagnose, close. */
import assert from 'node:assert/strict'
import type { QueueSnapshot } from '../../contract.ts'
import type { Sentences } from './harness.ts'
import { READER, within } from './harness.ts'

/** Names with characters that mean something to file systems, patterns, queries and scripts. */
const HOSTILE = [
  '../../etc/passwd',
  '/',
  '.',
  'a*?[b]{c}',
  "'; DROP TABLE x; --",
  '%_\\',
  'ü 漢 🔒',
  '{a}:{b}',
  '"$(x)`',
]

export const looking: Sentences = {
  'look shows holders and waiters in their order, with what they say of themselves': async (
    trial,
  ) => {
    const first = await trial.held({ ...READER, metadata: '{"host":"a \\"b\\" ü"}' })
    const second = await trial.held(READER)
    const writer = await trial.waiting({ metadata: 'plain text' })
    const last = await trial.waiting(READER)
    const view = await trial.view()
    assert.ok(view)
    assert.equal(view.capacity, writer.capacity)
    const shown = (entries: typeof view.holders): unknown =>
      entries.map(({ fencingToken, weight, metadata }) => [fencingToken, weight, metadata])
    assert.deepEqual(shown(view.holders), [
      [first.fencingToken, 1, first.metadata],
      [second.fencingToken, 1, undefined],
    ])
    assert.deepEqual(shown(view.waiters), [
      [writer.fencingToken, writer.weight, 'plain text'],
      [last.fencingToken, 1, undefined],
    ])
    assert.ok(view.waiters.every(({ heldMs }) => heldMs === undefined))
  },
  'look shows how old an entry is and how long it is kept': async (trial) => {
    await trial.held({ ttlMs: 2 * trial.ttlMs })
    await trial.advance(0.5)
    const [holder] = (await trial.view())?.holders ?? []
    assert.ok(holder)
    within(holder.ageMs, 0.4 * trial.ttlMs, trial.ttlMs, 'its age')
    within(holder.heldMs ?? 0, 0.4 * trial.ttlMs, trial.ttlMs, 'the time it has held')
    within(holder.remainingMs, trial.ttlMs, 1.6 * trial.ttlMs, 'the time it is kept')
    assert.equal(holder.retained, false)
  },
  'list never shows the id of an entry': async (trial) => {
    const holder = await trial.held({ metadata: 'holder' })
    const { entry } = await trial.ask({ metadata: 'other' })
    const text = JSON.stringify(await trial.views(trial.name))
    assert.ok(text.includes('holder'))
    assert.ok(!text.includes(holder.ownerToken) && !text.includes(entry.ownerToken))
  },
  'list shows a lease near its end, whenever it began': async (trial) => {
    // The first turns let the backend learn that nobody else wants the name. During one of the others, a new second begins.
    for (const ttls of [0, 0, 0.6, 0.6, 0.6, 0.6]) {
      const holder = await trial.held()
      await trial.advance(ttls)
      if (ttls > 0) assert.equal((await trial.views(trial.name)).length, 1)
      await trial.leave(holder)
      await trial.advance(ttls)
    }
  },
  'list shows the names that begin with its prefix, and no others': async (trial) => {
    const names = ['%', '*', 'a', 'ab'].map((end) => `${trial.name}:${end}`)
    for (const name of names) await trial.held({ name, ttlMs: 10 * trial.ttlMs })
    const shown = async (prefix: string): Promise<string[]> =>
      (await trial.views(trial.name + prefix)).map(({ name }) => name).sort()
    assert.deepEqual(await shown(':'), names)
    assert.deepEqual(await shown(':a'), names.slice(2))
    assert.deepEqual(await shown(':%'), names.slice(0, 1), 'a percent sign is a percent sign')
    assert.deepEqual(await shown(':*'), names.slice(1, 2), 'an asterisk is an asterisk')
    assert.deepEqual(await shown(':_'), [])
  },
  'list takes several prefixes at once': async (trial) => {
    const names = ['lock:shop:a', 'semaphore:shop:a', 'semaphore:shop:b', 'semaphore:bank:a'].map(
      (end) => `${trial.name}:${end}`,
    )
    for (const name of names) await trial.held({ name, ttlMs: 10 * trial.ttlMs })
    const views = await trial.views(
      ...['lock', 'semaphore', 'election'].map((kind) => `${trial.name}:${kind}:shop:`),
    )
    assert.deepEqual(views.map(({ name }) => name).sort(), names.slice(0, 3))
  },
  'a long queue shows its first waiters, and how many more there are': async (trial) => {
    const { fencingToken } = await trial.held()
    const { fencingToken: next } = await trial.waiting()
    for (let more = 0; more < 2; more += 1) await trial.waiting()
    const shown = (view: QueueSnapshot | null | undefined): unknown =>
      view && [
        view.holders.map((each) => each.fencingToken),
        view.waiters.map((each) => each.fencingToken),
        view.omittedWaiters,
      ]
    const look = (waiters: number): Promise<QueueSnapshot | null> =>
      trial.carryOut({ op: 'inspect', name: trial.name, maxWaiters: waiters })
    assert.deepEqual(shown(await look(0)), [[fencingToken], [], 3])
    assert.deepEqual(shown(await look(1)), [[fencingToken], [next], 2])
    assert.deepEqual(shown((await trial.views(trial.name))[0]), [[fencingToken], [next], 2])
    assert.equal((await look(3))?.omittedWaiters, undefined)
  },
  "look does not show what has lapsed, and shows what lingers as nobody's": async (trial) => {
    await trial.held({ ttlMs: trial.ttlMs / 2 })
    await trial.advance(0.75)
    assert.equal(await trial.view(), null)
    const holder = await trial.held()
    await trial.leave(holder, trial.ttlMs)
    const view = await trial.view()
    assert.deepEqual(
      view?.holders.map(({ fencingToken, retained }) => [fencingToken, retained]),
      [[holder.fencingToken, true]],
    )
  },
  'a name may have any character except control characters, and 512 bytes': async (trial) => {
    const names = [...HOSTILE, 'é'.repeat(200)].map((end) => `${trial.name}:${end}`)
    names.push(trial.name.padEnd(512, 'x'))
    const holders = []
    for (const name of names) holders.push(await trial.held({ name, ttlMs: 10 * trial.ttlMs }))
    for (const holder of holders) {
      await trial.stands(holder, 'held')
      await trial.refused({ name: holder.name })
      assert.equal((await trial.view(holder.name))?.holders.length, 1)
    }
    for (const holder of holders) assert.equal(await trial.leave(holder), true)
    assert.deepEqual(await trial.views(trial.name), [])
  },
  'whoever holds, waits or lingers can be evicted, and is told so': async (trial) => {
    const holder = await trial.held()
    const [first, second] = [await trial.waiting(), await trial.waiting()]
    for (const each of [first, holder]) {
      assert.equal(await trial.evict(each), true)
      assert.deepEqual(await trial.renew(each), { status: 'not-found', forceReleased: true })
      assert.equal(await trial.evict(each), false, 'it is not there any more')
    }
    await trial.stands(second, 'held')
    await trial.leave(second, 10 * trial.ttlMs)
    assert.equal(await trial.evict(second), true)
    await trial.held()
    assert.deepEqual(await trial.renew(trial.entry()), { status: 'not-found' })
  },
  'whoever was evicted does not join again, and is told why': async (trial) => {
    const holder = await trial.held()
    const waiter = await trial.waiting()
    for (const each of [waiter, holder]) {
      await trial.evict(each)
      assert.deepEqual(await trial.carryOut({ op: 'acquire', request: each }), {
        status: 'not-found',
        forceReleased: true,
      })
    }
    await trial.leave(await trial.held())
    for (const each of [waiter, holder])
      assert.deepEqual(await trial.carryOut({ op: 'acquire', request: each }), {
        status: 'not-found',
        forceReleased: true,
      })
  },
  'nobody is evicted by another fence, or under another name': async (trial) => {
    const holder = await trial.held()
    const other = await trial.held({ name: `${trial.name}:2` })
    for (const [name, fencingToken] of [
      [trial.name, holder.fencingToken + 1],
      [trial.name, holder.fencingToken - 1],
      [`${trial.name}:3`, holder.fencingToken],
    ] as const)
      assert.equal(await trial.evict({ name, fencingToken }), false)
    await trial.stands(holder, 'held')
    await trial.stands(other, 'held')
  },
  'a coordinator that is well has nothing wrong with it': async (trial) => {
    const findings = await trial.answer(trial.backend.diagnose())
    assert.ok(findings.length > 0)
    for (const { severity, check, message } of findings)
      assert.ok(severity !== 'error' && check && message, message)
  },
  'a backend that is closed fails with a code, and can be closed again': async (trial) => {
    const holder = await trial.held()
    await trial.answer(trial.backend.close())
    await assert.doesNotReject(trial.answer(trial.backend.close()))
    await assert.rejects(trial.ask(), { code: 'CLOSED' })
    await assert.rejects(trial.renew(holder), { code: 'CLOSED' })
    await assert.rejects(trial.leave(holder), { code: 'CLOSED' })
    await assert.rejects(trial.views(''), { code: 'CLOSED' })
    trial.backend.subscribe(() => {})()
  },
  'backends on one coordinator share its queues': async (trial) => {
    const on = await trial.another()
    const holder = await trial.held({ on })
    await trial.refused()
    await trial.leave(holder)
    const evicted = await trial.held()
    assert.equal(await trial.evict(evicted, on), true)
    await trial.held({ on })
    assert.equal(await trial.leave(evicted), false, 'it was not there any more')
  },
  'entries stay when their backend is closed': async (trial) => {
    const on = await trial.another()
    const holder = await trial.held({ on })
    await trial.answer(on.close())
    await trial.refused()
    await trial.stands(holder, 'held')
  },
}
