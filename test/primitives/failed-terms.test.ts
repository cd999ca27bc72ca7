/** An election whose leaders keep throwing must not look free or healthy to an operator. */

import { expect, test } from 'vitest'
import { assessLocks } from '../../src/admin/status.ts'
import { formatLockTable } from '../../src/cli/commands/ls.ts'
import { formatAssessedLock } from '../../src/cli/format-lock.ts'
import { sleepFor } from '../../src/runtime/runtime.ts'
import { toLockRows } from '../../src/ui/rows.ts'
import { createWorld } from '../harness/helpers/world.ts'

const OPTIONS = { prefix: 'shop:', logger: { warn() {}, debug() {} } }
const BROKEN = Object.assign(new Error('column "secret" does not exist'), { code: '42703' })

function setUp() {
  const world = createWorld(OPTIONS)
  const { time, locks } = world
  /** Starts a replica whose terms fail after `termMs`, for as long as `isBroken` says so. */
  const campaign = (isBroken: () => boolean, termMs = 0) => {
    const replica = world.createProcess(OPTIONS)
    const candidate = replica.locks.election('feed').campaign({
      label: 'relay',
      async onStartedLeading() {
        if (isBroken()) await sleepFor(replica.runtime, termMs).then(() => Promise.reject(BROKEN))
      },
    })
    return { ...replica, candidate }
  }
  /** Returns the listing, after checking that `inspect` agrees with it. */
  const list = async () => {
    const listing = await time.runUntilSettled(Array.fromAsync(locks.admin.list()))
    const status = await time.runUntilSettled(locks.admin.inspect('feed', { kind: 'election' }))
    expect(status?.lastFailure?.error).toEqual(listing[0]?.lastFailure?.error)
    return assessLocks(listing)
  }
  return { ...world, campaign, list }
}

test.for([
  { replicaCount: 1, termMs: 0 },
  { replicaCount: 1, termMs: 9000 },
  { replicaCount: 3, termMs: 0 },
  { replicaCount: 3, termMs: 9000 },
])(
  'each reading shows it as failing, until a leader lasts: %o',
  async ({ replicaCount, termMs }) => {
    const { time, campaign, list } = setUp()
    let isBroken = true
    for (let count = 0; count < replicaCount; count += 1) campaign(() => isBroken, termMs)
    await time.advance(40_000)
    for (let reading = 0; reading < 150; reading += 1) {
      expect(await list()).toMatchObject([{ name: 'feed', kind: 'election', status: 'failing' }])
      await time.advance(400)
    }
    isBroken = false
    while (!(await list()).some(({ holders }) => (holders[0]?.heldMs ?? 0) >= 10_000))
      await time.advance(400)
    expect(await list()).toMatchObject([{ name: 'feed', status: 'leading' }])
  },
)

test('ls, show and the dashboard name the code and the process, and the server has no message', async () => {
  const { time, campaign, list, sharedBackend } = setUp()
  campaign(() => true)
  await time.advance(30_000)
  const [election] = await list()
  expect(election).toMatchObject({
    holders: [],
    lastFailure: { error: { name: 'Error', code: '42703' } },
  })
  const failure = /Error 42703, \S+ ago in \S+ pid \d+ \(relay\)/
  for (const text of [formatLockTable([election!]), formatAssessedLock(election!)]) {
    expect(text).toContain('FAILING')
    expect(text).toMatch(failure)
  }
  expect(toLockRows([election!], { prefix: '', url: undefined })).toMatchObject([
    { status: 'failing', note: expect.stringMatching(failure) },
  ])
  const stored = JSON.stringify(await Array.fromAsync(sharedBackend.list([''])))
  expect([stored.includes('42703'), stored.includes('secret')]).toEqual([true, false])
})

test('it disappears within 20 s of its last candidate, and other prefixes and kinds never see it', async () => {
  const { time, campaign, list, locks, createProcess } = setUp()
  const { candidate } = campaign(() => true)
  await time.advance(60_000)
  const other = createProcess({ prefix: 'bank:' }).locks.admin
  expect([
    await Array.fromAsync(other.list()),
    await Array.fromAsync(locks.admin.list('x')),
    await locks.admin.inspect('feed'),
  ]).toEqual([[], [], undefined])
  await time.runUntilSettled(candidate.stop())
  await time.advance(20_001)
  expect(await list()).toEqual([])
})

test('a standby takes over at once, and an isolated failure writes no record', async () => {
  const { time, campaign, list, sharedBackend } = setUp()
  const [first, standby] = [campaign(() => true, 1000), campaign(() => false)]
  await time.advance(1001)
  expect([first.candidate.isLeader, standby.candidate.isLeader]).toEqual([false, true])
  await time.advance(1000)
  expect(await list()).toMatchObject([{ status: 'leading' }])
  const queues = (await Array.fromAsync(sharedBackend.list(['']))).flat()
  expect(queues.map(({ name }) => name)).toEqual(['election:shop:feed'])
})

test('a healthy election writes no record, and inspecting it takes one read', async () => {
  const { time, campaign, locks, calls } = setUp()
  const leader = campaign(() => false)
  await time.advance(60_000)
  expect(leader.calls.filter((op) => op !== 'renew' && op !== 'inspect')).toEqual(['acquire'])
  await locks.admin.inspect('feed', { kind: 'election' })
  expect(calls).toEqual(['inspect'])
})
