/** The server loses its data, or forgets who waits. People still see how long somebody has held or waited. */
import { expect, test } from 'vitest'
import { memory } from '../../src/backends/memory/index.ts'
import type { Command, Entry, Hint } from '../../src/contract.ts'
import { BackendError } from '../../src/contract.ts'
import type { Backend, Inspected, Locks } from '../../src/index.ts'
import { connect } from '../../src/index.ts'
import { simulatedTime } from '../../src/testing/simulated.ts'
import type { Clocks } from '../../src/time/runtime.ts'
import { pause } from '../../src/time/runtime.ts'
import { ask, handling } from '../kit/verbs.ts'

interface ForgetfulServer {
  readonly forgetful: Backend
  readonly joined: readonly Entry[]
  /** Ends the connections. The server comes back with `known` alone. */
  readonly forget: (known?: readonly Entry[]) => void
  /** Somebody deletes all data, and no connection ends. */
  readonly flush: () => void
}

function forgetfulServer(clocks: Clocks): ForgetfulServer {
  const joined: Entry[] = []
  let store = memory({ clocks })
  const listeners: ((hint: Hint) => void)[] = []
  const forgetful: Backend = {
    kind: 'forgetful',
    execute: (commands) => {
      for (const command of commands) if (command.verb === 'join') joined.push(command.entry)
      return store.execute(commands)
    },
    listen: (hear) => {
      listeners.push(hear)
      return () => {}
    },
    list: (prefixes, waiters) => store.list(prefixes, waiters),
    diagnose: async () => [],
    close: async () => {},
  }
  const forget = (known: readonly Entry[] = []): void => {
    store = memory({ clocks })
    for (const entry of known) void ask(store, { verb: 'join', entry })
    for (const hear of listeners) hear({ about: 'all' })
  }
  return { forgetful, joined, forget, flush: () => (store = memory({ clocks })) }
}

test('a hold and a wait count on though the server has lost its data', async () => {
  const time = simulatedTime()
  const { forgetful, forget } = forgetfulServer(time.runtime())
  const [first, second, people] = [1, 2, 3].map(() => connect(forgetful, { runtime: time.runtime() })) as [
    Locks,
    Locks,
    Locks,
  ]
  await first.acquire('job')
  await time.advance(5000)
  void second.acquire('job', { maxHold: '1h' })
  await time.advance(60_000)
  forget()
  await time.advance(30_000)
  const view = (await time.during(people.inspect('job')))!
  const secondsOf = ({ ageMs, heldMs }: Inspected) => [ageMs, heldMs].map((ms) => ms && Math.round(ms / 1000))
  expect(view.holders.map(secondsOf)).toEqual([[95, 95]])
  expect(view.waiters.map(secondsOf)).toEqual([[90, undefined]])
  expect(view.waiters[0]!.who).toMatchObject({ maxHoldMs: 3_600_000 })
})

test('a holder comes back at once, though its lease needs no renewal until its maxHold', async () => {
  const time = simulatedTime()
  const { forgetful, forget } = forgetfulServer(time.runtime())
  const [first, second] = [1, 2].map(() => connect(forgetful, { runtime: time.runtime() })) as [Locks, Locks]
  const lease = await first.acquire('job', { ttl: '30s', maxHold: '20s' })
  forget()
  await time.settle()
  expect(await second.tryAcquire('job')).toBeUndefined()
  expect(lease.state).toBe('held')
})

test('a program that was frozen for a minute does not come back, because others may have held and released since then', async () => {
  const time = simulatedTime()
  const { forgetful, flush } = forgetfulServer(time.runtime())
  const runtime = time.runtime()
  const lease = await connect(forgetful, { runtime }).acquire('job', { ttl: '10m' })
  runtime.pause()
  // The server forgets free names after a minute, too.
  flush()
  await time.advance(60_000)
  runtime.continue()
  await time.advance(2000)
  expect(lease.state).toBe('lost')
})

test.each([
  ['nobody else has held since: the holder', false, 'held'],
  ['somebody else holds by now: the first one', true, 'lost'],
])('somebody deletes all data, and %s learns it within seconds', async (_, isTaken, state) => {
  const time = simulatedTime()
  const { forgetful, flush } = forgetfulServer(time.runtime())
  const [first, second] = [1, 2].map(() => connect(forgetful, { runtime: time.runtime() })) as [Locks, Locks]
  const lease = await first.acquire('job')
  await time.advance(500)
  flush()
  if (isTaken) await second.acquire('job')
  await time.advance(2000)
  expect(lease.state).toBe(state)
  expect(await second.tryAcquire('job')).toBeUndefined()
})

test.each([
  ['20 short locks', 20, 50],
  ['200 short locks', 200, 50],
  ['200 locks that it acquires after the loss', 200, 60_000],
])('a process detects data loss within a second while it also holds %s', async (_, count, holdMs) => {
  const time = simulatedTime()
  const { forgetful, flush } = forgetfulServer(time.runtime())
  const runtime = time.runtime()
  const [busy, other] = [connect(forgetful, { runtime }), connect(forgetful, { runtime: time.runtime() })]
  const lease = await busy.acquire('long')
  await time.advance(1200)
  flush()
  await other.acquire('long')
  const serve = async (name: string): Promise<void> => {
    while (lease.state === 'held') await busy.run(name, () => pause(runtime, holdMs))
  }
  for (let index = 0; index < count; index += 1) void serve(`short:${index}`)
  await time.advance(1000)
  expect(lease.state).toBe('lost')
})

test('a lock that was restored after data loss does not hide the loss of newer locks', async () => {
  const time = simulatedTime()
  const { forgetful, flush } = forgetfulServer(time.runtime())
  const [busy, other] = [1, 2].map(() => connect(forgetful, { runtime: time.runtime() })) as [Locks, Locks]
  const older = await Promise.all(Array.from({ length: 30 }, (_, index) => busy.acquire(`older:${index}`)))
  const lease = await busy.acquire('newest')
  await time.advance(200)
  flush()
  await time.during(Promise.all(older.map((each) => each.renew())))
  await other.acquire('newest')
  await time.advance(1000)
  expect(lease.state).toBe('lost')
})

test.each(['nothing', 'an old snapshot'])(
  'a lease that was renewed for longer lasts as long when the server has %s',
  async (what) => {
    const time = simulatedTime()
    const { forgetful, forget, joined } = forgetfulServer(time.runtime())
    const [first, second] = [1, 2].map(() => connect(forgetful, { runtime: time.runtime() })) as [Locks, Locks]
    const lease = await first.acquire('job', { ttl: '30s', maxHold: '30m' })
    await lease.renew('1h')
    forget(what === 'nothing' ? [] : [{ ...joined[0]!, formerFence: Number(lease.fence) }])
    await time.advance(60_000)
    expect(lease.state).toBe('held')
    expect(await second.tryAcquire('job')).toBeUndefined()
  },
)

test('a join that was sent twice is refused for good, also if the server has lost its data since', async () => {
  const time = simulatedTime()
  const clocks = time.runtime()
  let store = memory({ clocks })
  let joins = 0
  const left: Command<'leave'>[] = []
  const backend = handling(memory({ clocks }), {
    // The connection of the first one ends.
    join: (command) =>
      (joins += 1) === 1 ? Promise.reject(new BackendError('UNAVAILABLE', 'cut off')) : ask(store, command),
    renew: (command) => ask(store, command),
    leave: (command) => (left.push(command), ask(store, command)),
  })
  const locks = connect({ ...backend, reconnect: () => true }, { runtime: time.runtime() })
  const lease = await time.during(locks.acquire('job'))
  store = memory({ clocks })
  await time.during(lease.renew())
  expect(await time.during(lease.release())).toBe('released')
  expect([joins, left.map(({ forGood }) => forGood)]).toEqual([3, [true]])
})
