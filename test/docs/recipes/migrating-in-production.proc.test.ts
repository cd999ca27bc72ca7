/** Runs the examples of the migration guide with the production guide's client, under load and faults. */

import { once } from 'node:events'
import { lstatSync, mkdirSync, realpathSync, symlinkSync, writeFileSync } from 'node:fs'
import { basename, dirname, join, relative } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { beforeEach, describe, expect, test } from 'vitest'
import { connect as connectTo } from '../../../src/index.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { Host } from '../../harness/helpers/host.ts'
import { until } from '../../harness/helpers/until.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { connectForProduction, loseLease, testLockedCall } from './helpers/locked-call.ts'
import { readAsJavaScript, runModule } from './helpers/run-module.ts'

const outcomes = { busy: 'LOCK_BUSY', failed: 'EWORK', lost: 'LEASE_LOST' }
const startServer = async (): Promise<string> => closeAfterTest(await RedisServer.start()).url

describe.each([
  ['redlock', `${readAsJavaScript('plain-keys-on')}\n${readAsJavaScript('redlock-after')}`],
  ['redis-semaphore', readAsJavaScript('redis-semaphore-after')],
  ['an advisory lock', readAsJavaScript('both-locks')],
])('from %s', (_, code) => {
  testLockedCall({
    namePrefix: 'account:',
    waits: true,
    outcomes,
    async start({ connect, work }) {
      // In the second deploy, the old lock no longer excludes the other replicas.
      const withAdvisoryLock = (_id: string, callback: () => unknown) => callback()
      const scope = { connect, withAdvisoryLock, save: work }
      return (await runModule<'saveAccount'>(code, scope)).saveAccount
    },
  })
})

test('holding both locks runs a lazy query only once', async () => {
  let runCount = 0
  const { saveAccount } = await runModule<'saveAccount'>(readAsJavaScript('both-locks'), {
    connect: () => closeAfterTest(connectTo('memory:')),
    withAdvisoryLock: (_id: string, callback: () => unknown) => callback(),
    // oxlint-disable-next-line unicorn/no-thenable -- like the queries of Drizzle and Knex
    save: () => ({ then: (resolve: (count: number) => void) => resolve((runCount += 1)) }),
  })
  await saveAccount('7')
  expect(runCount).toBe(1)
})

describe('from SET NX', () => {
  testLockedCall({
    namePrefix: 'account:',
    waits: false,
    outcomes: { ...outcomes, busy: 'busy' },
    async start({ connect, work }) {
      const code = readAsJavaScript('set-nx-after')
      const { saveAccount } = await runModule<'saveAccount'>(code, { connect, save: work })
      return async (id) => {
        const result = (await saveAccount(id)) as { value: string } | undefined
        return result ? result.value : 'busy'
      }
    },
  })
})

describe('from proper-lockfile', () => {
  const mountAt = (path: string): string =>
    readAsJavaScript('from-proper-lockfile').replaceAll('/data', path)
  const imports = { lstatSync, realpathSync, basename, dirname, join, relative }
  let volume: string
  beforeEach(() => {
    volume = join(new Host('storage').home, 'volume')
    mkdirSync(volume)
  })

  testLockedCall({
    namePrefix: '',
    waits: true,
    outcomes,
    async start({ connect, work }) {
      const save = (path: string) => work(basename(path))
      const scope = { ...imports, connect, save }
      const { saveFile } = await runModule<'saveFile'>(mountAt(volume), scope)
      return (id) => {
        writeFileSync(join(volume, id), '')
        return saveFile(join(volume, id))
      }
    },
  })

  /** Returns a `saveFile` that creates the file, and resolves to the names of the held locks. */
  async function loadSaveFile() {
    const locks = closeAfterTest(connectTo(`file:${volume}/.locks`))
    async function save(path: string): Promise<string[]> {
      mkdirSync(dirname(path), { recursive: true })
      writeFileSync(path, '{}')
      const names: string[] = []
      for await (const { name } of locks.admin.list()) names.push(name)
      return names
    }
    const scope = { ...imports, connect: () => locks, save }
    return (await runModule<'saveFile'>(mountAt(volume), scope)).saveFile
  }

  test('a file has the same lock before and after it exists, even through a symlink', async () => {
    const saveFile = await loadSaveFile()
    symlinkSync(volume, join(volume, 'link'))
    expect(await saveFile(join(volume, 'link/2027/new.json'))).toEqual(['2027/new.json'])
    expect(await saveFile(join(volume, '2027/new.json'))).toEqual(['2027/new.json'])
  })

  test("a dangling symlink is refused, because its name would not lock the link's target", async () => {
    const saveFile = await loadSaveFile()
    symlinkSync('new.json', join(volume, 'link.json'))
    await expect(saveFile(join(volume, 'link.json'))).rejects.toMatchObject({ code: 'ENOENT' })
  })

  test('containers that share only the volume exclude each other, even through a symlink', async () => {
    writeFileSync(join(volume, 'settings.json'), '{}')
    symlinkSync('settings.json', join(volume, 'link.json'))
    function startContainer(name: string, file: string) {
      const host = new Host(name)
      const mountPoint = join(host.home, 'mount')
      symlinkSync(volume, mountPoint)
      const program = `${mountAt(mountPoint)}
        const save = () => new Promise(() => { console.log('saving'); setInterval(() => {}, 1000) })
        console.log((await locks.tryRun('settings.json', () => {})) ? 'ran' : 'busy')
        await saveFile('${join(mountPoint, file)}')`
      return host.writeFile('app.mjs', program).sh('node app.mjs')
    }
    const first = startContainer('one', 'link.json')
    await first.waitForStdout('saving')
    const second = startContainer('two', 'settings.json')
    await second.waitForStdout('\n')
    expect(second.stdout).toBe('busy\n')
    first.kill('SIGKILL')
    await second.waitForStdout('saving')
  })
})

test('500 runs of the cron script on two hosts send one mail, and the lease outlasts maxHold', async () => {
  const url = `${await startServer()}?plainKeys=*`
  const hosts = [connectForProduction(url), connectForProduction(url)]
  const code = readAsJavaScript('detached-mail')
  const mails: string[] = []
  const console = { log: (line: string) => mails.push(line) }
  await Promise.all(
    Array.from({ length: 500 }, (_, index) =>
      runModule(code, { connect: () => hosts[index % 2], console }),
    ),
  )
  expect(mails).toHaveLength(1)
  const { holders } = (await hosts[0]!.admin.inspect('mail'))!
  expect(holders[0]!.remainingMs).toBeGreaterThan(5 * 60_000)
})

describe('from a hand-written election', () => {
  const GRACE_MS = 1

  /** Starts a replica that has won the old election, which it leaves when `done` settles. */
  function startReplica(url: string, lead: (signal: AbortSignal) => Promise<unknown>) {
    const locks = connectForProduction(url, { grace: GRACE_MS })
    const oldTerm = new AbortController()
    const whileLeader = (callback: typeof lead) => callback(oldTerm.signal)
    const done = runModule(readAsJavaScript('both-elections'), {
      connect: () => locks,
      whileLeader,
      lead,
    })
    return { locks, oldTerm, done }
  }

  test('a leader that throws leaves both elections', async () => {
    const url = await startServer()
    const { locks, done } = startReplica(url, () => Promise.reject(new Error('the work failed')))
    await expect(done).rejects.toThrow('the work failed')
    expect(await locks.election('scheduler').leader()).toBeUndefined()
  })

  test('after a lost lease, the old term lasts until the work has stopped', async () => {
    const events: string[] = []
    const { locks, oldTerm, done } = startReplica(await startServer(), async (signal) => {
      events.push('leading')
      await Promise.all([once(signal, 'abort'), once(oldTerm.signal, 'abort')])
      await sleep(200 * GRACE_MS)
      events.push('stopped')
    })
    await until(() => events.length > 0, 'a leader')
    await loseLease(locks, 'scheduler', { kind: 'election' })
    oldTerm.abort()
    await done
    expect(events).toEqual(['leading', 'stopped'])
  })
})
