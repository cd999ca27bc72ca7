/** A program that ends gives its locks back, and ends as it would without holdfast. */
import type { ChildProcess } from 'node:child_process'
import { spawn, spawnSync } from 'node:child_process'
import { cpSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest'
import type { Duration } from '../../src/index.ts'
import { connect } from '../../src/index.ts'
import { DatabaseServer, POSTGRES } from '../kit/database.ts'
import { Etcd } from '../kit/etcd.ts'
import { forTest } from '../kit/for-test.ts'
import { RedisServer } from '../kit/redis.ts'

const hasDatabase = !DatabaseServer.missing(POSTGRES)
const urls: Record<string, string> = {}
const ends: (() => unknown)[] = []
beforeAll(async () => {
  const [redis, etcd] = [await RedisServer.start(), await Etcd.start()]
  urls['redis'] = `redis://127.0.0.1:${redis.port}`
  urls['etcd'] = `etcd://127.0.0.1:${etcd.members[0]!.port}`
  ends.push(
    () => redis.end(),
    () => etcd.end(),
  )
  if (!hasDatabase) return
  const database = await DatabaseServer.start(POSTGRES)
  urls['postgres'] = `postgres://test@127.0.0.1:${database.port}/postgres`
  ends.push(() => database.end())
})
afterAll(() => Promise.all(ends.map((end) => end())))

/** Its lease lasts for two minutes. So a lock that is free within one was given back. */
const HEAD = `
  import { spawn } from 'node:child_process'
  import { appendFileSync } from 'node:fs'
  import { connect } from 'holdfast'
  const [url, file] = process.argv.slice(1)
  const locks = connect(url, { ttl: '2m', wait: '60s' })
  const stays = setInterval(() => {}, 1000)
  const held = () => new Promise(() => console.log('held'))
  const listens = async () => {
    while (process.listenerCount('SIGTERM') === 0) await new Promise((done) => setTimeout(done, 10))
  }
`

interface Program {
  readonly child: ChildProcess
  /** Its exit code or signal. */
  readonly ended: Promise<number | string>
  /** Its output on stderr. */
  readonly said: string[]
}

/** Runs a program until it has printed 'held'. */
async function running(
  code: string,
  url: string,
  file = '',
  [first, ...before]: readonly string[] = [],
): Promise<Program> {
  const words = [process.execPath, '--input-type=module', '-e', HEAD + code, url, file]
  const [command, ...args] = first === undefined ? words : [first, ...before, ...words]
  const child = spawn(command!, args, { stdio: 'pipe' })
  onTestFinished(() => void child.kill('SIGKILL'))
  const ended = new Promise<number | string>((done) => child.once('close', (status, signal) => done(signal ?? status!)))
  const said: string[] = []
  child.stderr.on('data', (text) => said.push(String(text)))
  const holds = new Promise((done) => child.stdout.once('data', () => done('held')))
  expect(await Promise.race([ended, holds]), said.join('')).toBe('held')
  return { child, ended, said }
}

/** Whether the next one holds within a minute. */
async function isGivenBack(url: string, name = 'job', wait: Duration = '1m'): Promise<boolean> {
  const locks = forTest(connect(url))
  const lease = await locks.acquire(name, { wait }).catch(() => undefined)
  await lease?.release()
  return lease !== undefined
}

const WAYS: readonly (readonly [string, code: string, ends: number | string])[] = [
  ['an error that nobody caught', `process.stdin.once('data', () => { throw new Error('planned') })`, 1],
  [
    'a rejection that nobody handled',
    `process.stdin.once('data', () => { void Promise.reject(new Error('planned')) })`,
    1,
  ],
  ['process.exit()', `process.stdin.once('data', () => process.exit(3))`, 3],
  ['nothing left to do', `process.stdin.once('data', () => (clearInterval(stays), process.stdin.destroy()))`, 13],
  ['SIGTERM', '', 'SIGTERM'],
  ['SIGINT', '', 'SIGINT'],
  ['SIGHUP', '', 'SIGHUP'],
]

test.for(['redis', 'postgres', 'etcd'].flatMap((backend) => WAYS.map((way) => [backend, ...way] as const)))(
  '%s: after %s, the next one holds',
  async ([backend, way, code, ends], { skip }) => {
    const url = urls[backend]
    if (url === undefined) return skip()
    const { child, ended } = await running(`${code}\nawait locks.run('job', held)`, url)
    if (way.startsWith('SIG')) child.kill(way as NodeJS.Signals)
    else child.stdin!.write('now')
    expect(await ended).toBe(ends)
    expect(await isGivenBack(url)).toBe(true)
  },
)

test.for(['ioredis', 'redis', 'pg', 'postgres'])(
  'through a client of %s that the user brought',
  async (client, { skip }) => {
    const url = client.includes('redis') ? urls['redis'] : urls['postgres']
    if (url === undefined) return skip()
    const make = {
      ioredis: `const { Redis } = await import('ioredis'); const client = new Redis(url)`,
      redis: `const client = await (await import('redis')).createClient({ url }).connect()`,
      pg: `const client = new (await import('pg')).default.Pool({ connectionString: url })`,
      postgres: `const client = (await import('postgres')).default(url)`,
    }[client]
    const { child, ended } = await running(`${make}\nawait connect(client, { ttl: '2m' }).run('job', held)`, url)
    child.kill('SIGTERM')
    expect(await ended).toBe('SIGTERM')
    expect(await isGivenBack(url)).toBe(true)
  },
)

test('etcd: a lock from before a restart of the server is given back', async () => {
  const etcd = forTest(await Etcd.start())
  const [member] = etcd.members
  const url = `etcd://127.0.0.1:${member!.port}`
  const { child, ended } = await running(
    `process.stdin.once('data', async () => {
      while (!(await locks.inspect('job').catch(() => {})));
      process.exit(3)
    })
    await locks.run('job', held)`,
    url,
  )
  await member!.kill()
  member!.launch()
  await etcd.stands()
  child.stdin!.write('now')
  expect(await ended).toBe(3)
  expect(await isGivenBack(url)).toBe(true)
})

test('all kinds of locks are given back, and places in a queue as well', async () => {
  const url = urls['redis']!
  const locks = forTest(connect(url))
  const mine = await locks.acquire('awaited')
  const { child } = await running(
    `
    void locks.acquire('awaited')
    const all = [locks.acquire(['a', 'b']), locks.semaphore('c', 1).acquire(), locks.election('d').acquire(), locks.rw('e').read().acquire()]
    await Promise.all(all)
    while (!(await locks.inspect('awaited')).waiters.length);
    await held()`,
    url,
  )
  child.kill('SIGTERM')
  await expect.poll(async () => (await locks.inspect('awaited'))?.waiters).toEqual([])
  await mine.release()
  for (const take of [
    locks.acquire(['a', 'b'], { wait: '1m' }),
    locks.semaphore('c', 1).acquire({ wait: '1m' }),
    locks.election('d').acquire({ wait: '1m' }),
    locks.acquire('e', { wait: '1m' }),
  ])
    await (await take).release()
})

test.for([
  ['process.exit()', 'signal-exit'],
  ['an error', 'signal-exit'],
  ['nothing left to do', 'signal-exit'],
  ['SIGTERM', 'signal-exit'],
  ['SIGTERM', 'signal-exit3'],
] as const)('no line of the program runs after its lock was given back by %s, beside %s', async ([way, tool]) => {
  const url = urls['redis']!
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-exit-'))
  onTestFinished(() => rmSync(folder, { recursive: true }))
  const log = join(folder, 'log')
  const { child } = await running(
    `
    import * as tool from '${tool}'
    const last = () => {
      appendFileSync(file, 'first begins\\n')
      const until = Date.now() + 500
      while (Date.now() < until);
      appendFileSync(file, 'first ends\\n')
    }
    process.stdin.once('data', (way) => {
      if (String(way) === 'process.exit()') process.exit()
      if (String(way) === 'an error') throw new Error('planned')
      clearInterval(stays)
      process.stdin.destroy()
    })
    await locks.run('job', () => {
      ;(tool.onExit ?? tool.default)(last)
      return listens().then(held)
    })`,
    url,
    log,
  )
  const locks = forTest(connect(url))
  const next = locks.run('job', () => writeFileSync(log, 'next\n', { flag: 'a' }))
  await expect.poll(async () => (await locks.inspect('job'))?.waiters.length).toBe(1)
  if (way === 'SIGTERM') child.kill(way)
  else child.stdin!.write(way)
  await next
  expect(readFileSync(log, 'utf8')).toBe('first begins\nfirst ends\nnext\n')
})

test.for([
  ['redis', ''],
  ['redis', `(await import('redis')).createClient({ url })`],
  ['postgres', ''],
  ['etcd', ''],
])('%s: thousands of locks are given back %s', async ([backend, client], { skip }) => {
  const url = urls[backend!]
  if (url === undefined) return skip()
  const { child, ended } = await running(
    `const many = ${client === '' ? 'locks' : `connect(await ${client}.connect(), { ttl: '2m' })`}
    // A hundred at a time. On a busy machine, etcd cannot answer thousands within the time for a request, and all would ask again and again.
    for (let from = 0; from < 3000; from += 100)
      await Promise.all(Array.from({ length: 100 }, (_, n) => many.acquire("it's " + (from + n))))
    await held()`,
    url,
  )
  child.kill('SIGTERM')
  await ended
  const locks = forTest(connect(url))
  await expect
    .poll(async () => (await Array.fromAsync(locks.list("it's"))).length, { timeout: 60_000, interval: 200 })
    .toBe(0)
})

test.skipIf(!hasDatabase).each(['read committed', 'repeatable read'])(
  'postgres: while somebody else changes the row of one of its names, all are given back (%s)',
  async (isolation) => {
    const url = urls['postgres']!
    const other = new pg.Client(url)
    await other.connect()
    onTestFinished(() => other.end())
    await other.query(`ALTER ROLE test SET default_transaction_isolation = '${isolation}'`)
    const { child, ended } = await running(
      `await Promise.all(['a', 'b'].map((name) => locks.acquire(name))).then(held)`,
      url,
    )
    await other.query(`BEGIN; UPDATE holdfast.names SET last = last WHERE name = 'lock:a'`)
    child.kill('SIGTERM')
    await ended
    await sleep(500)
    await other.query('COMMIT; ALTER ROLE test RESET default_transaction_isolation')
    expect([await isGivenBack(url, 'a'), await isGivenBack(url, 'b')]).toEqual([true, true])
  },
)

test.for([
  ['under the lock', 'await locks.run("job", () => (work(), held()))'],
  ['before it', 'work()\nawait locks.run("job", held)'],
])('a lock stays while a process goes on that the program has started %s', async ([, code]) => {
  const url = urls['redis']!
  const { child, ended } = await running(
    `const work = () => spawn('sleep', ['60'], { detached: true, stdio: 'ignore' }).unref()
    ${code}`,
    url,
  )
  child.kill('SIGTERM')
  await ended
  expect(await isGivenBack(url, 'job', '1s')).toBe(false)
  const locks = forTest(connect(url))
  const left = (await locks.inspect('job'))!.holders[0]!
  expect(await locks.evict('job', left.fence)).toBe(true)
})

test('a process that never began keeps no lock', async () => {
  const url = urls['redis']!
  const { ended } = await running(
    `await locks.acquire('job')
    console.log('held')
    try { spawn('true', [], { stdio: 'wrong' }) } catch {}
    process.exit(5)`,
    url,
  )
  expect(await ended).toBe(5)
  expect(await isGivenBack(url)).toBe(true)
})

test.for([
  ['SIGTERM', ''],
  ['process.exit()', `process.stdin.once('data', () => process.exit())`],
  ['SIGTERM, while a process that it started goes on', `spawn('sleep', ['5'], { stdio: 'ignore' }).unref()`],
])('after %s, the log names the job that was cut off, and no other lock', async ([, code]) => {
  const { child, ended, said } = await running(
    `${code}
    await locks.acquire('plain')
    await locks.once('over', { every: '1h' }, () => {})
    await locks.once('report', { every: '1h' }, held)`,
    urls['redis']!,
  )
  if (code!.includes('exit')) child.stdin!.write('now')
  else child.kill('SIGTERM')
  await ended
  expect(said.join('').match(/\[HOLDFAST.*/g)).toEqual([
    '[HOLDFAST_CUT_OFF] HoldfastWarning: "report" was cut off, because this program has ended; the next call runs it again.',
  ])
})

test('the period of a job that was cut off does not count, and that of a finished job does', async () => {
  const url = urls['redis']!
  const cut = await running(`await locks.once('cut', { every: '1h' }, held)`, url)
  cut.child.kill('SIGTERM')
  await cut.ended
  const { ended } = await running(
    `process.stdin.once('data', () => {})
    void locks.once('done', { every: '1h' }, () => {
      console.log('held')
      // The release is on its way, and the program ends before it is sent.
      process.nextTick(() => process.exit())
    })`,
    url,
  )
  await ended
  const locks = forTest(connect(url))
  await expect.poll(() => locks.tryAcquire('cut')).toBeDefined()
  await expect.poll(async () => (await locks.inspect('done'))?.holders[0]?.lingering).toBe(true)
})

test.for(['redis', 'etcd'])(
  '%s: if the program ends before the answer, the log says that a finished job may be done again',
  async (kind) => {
    const { ended, said } = await running(
      `process.stdin.once('data', () => {})
    void locks.once('soon', { every: '1h' }, () => {
      console.log('held')
      process.nextTick(() => process.exit())
    })`,
      urls[kind]!,
    )
    await ended
    expect(said.join('')).toMatch(/UNCONFIRMED.*"soon" is done.*this program has ended before the answer/)
  },
)

test.for([
  ['alone', `process.on('exit', () => appendFileSync(file, 'not by the signal')); appendFileSync(file, 'heard')`],
  ['and version 3 of signal-exit', `import onExit from 'signal-exit3'; onExit(() => appendFileSync(file, 'heard'))`],
])('Ctrl-C ends the program beside another copy of holdfast %s', async ([, beside]) => {
  const url = urls['redis']!
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-copy-'))
  onTestFinished(() => rmSync(folder, { recursive: true }))
  for (const part of ['dist', 'package.json']) cpSync(part, join(folder, part), { recursive: true })
  symlinkSync(resolve('node_modules'), join(folder, 'node_modules'))
  const { child, ended } = await running(
    `
    ${beside}
    setTimeout(() => process.exit(7), 30_000)
    const other = (await import(${JSON.stringify(join(folder, 'dist/index.js'))})).default.connect(url, { ttl: '2m' })
    await locks.run('job', () => other.run('other', held))`,
    url,
    join(folder, 'log'),
  )
  child.kill('SIGINT')
  expect(await ended).toBe('SIGINT')
  expect(readFileSync(join(folder, 'log'), 'utf8')).toBe('heard')
  expect(await isGivenBack(url)).toBe(true)
  expect(await isGivenBack(url, 'other')).toBe(true)
})

test.for([
  ['process.exit()', 'process.exit(4)', 4],
  ['nothing left to do', 'clearInterval(stays)', 1],
] as const)('an error in a listener of the end keeps no lock, after %s', async ([, end, code]) => {
  const url = urls['redis']!
  const { ended } = await running(
    `await locks.acquire('job')
    process.on('exit', () => { throw new Error('planned') })
    console.log('held')
    ${end}`,
    url,
  )
  expect(await ended).toBe(code)
  expect(await isGivenBack(url)).toBe(true)
})

test('a signal that Node ignores does not end the program', async () => {
  const { child, ended } = await running(
    `process.stdin.once('data', () => process.exit(7))
    await locks.run('job', () => listens().then(held))`,
    urls['redis']!,
  )
  child.kill('SIGXFSZ')
  child.stdin!.write('now')
  expect(await ended).toBe(7)
})

test('a program that has heard a signal by a tool like signal-exit may go on, and a second one ends it', async () => {
  const { child, ended } = await running(
    `
    import { onExit } from 'signal-exit'
    await locks.run('job', () => {
      onExit((_, signal) => {
        if (signal === 'SIGTERM') setImmediate(() => console.log('heard'))
        return signal === 'SIGTERM'
      })
      return listens().then(held)
    })`,
    urls['redis']!,
  )
  const locks = forTest(connect(urls['redis']!))
  const heard = new Promise((done) => child.stdout!.once('data', done))
  child.kill('SIGTERM')
  expect(String(await heard)).toBe('heard\n')
  expect(await locks.tryAcquire('job')).toBe(undefined)
  child.kill('SIGTERM')
  expect(await ended).toBe('SIGTERM')
  expect(await isGivenBack(urls['redis']!)).toBe(true)
})

test('Ctrl-\\ ends an endless loop, in which nothing hears of Ctrl-C', async () => {
  const { child, ended } = await running(
    `await locks.run('job', () => new Promise(() => setTimeout(() => { void held(); for (;;); })))`,
    urls['redis']!,
  )
  child.kill('SIGINT')
  child.kill('SIGQUIT')
  expect(await ended).toBe('SIGQUIT')
  const locks = forTest(connect(urls['redis']!))
  await locks.evict('job', (await locks.inspect('job'))!.holders[0]!.fence)
})

test.for([
  ['on', `process.on('SIGTERM', stop)`, ''],
  ['once', `process.once('SIGTERM', stop)`, ''],
  ['prependOnceListener, under the lock', '', `process.prependOnceListener('SIGTERM', stop)`],
  [
    'a listener in front of all others that removes all of them',
    '',
    `process.prependListener('SIGTERM', () => (process.removeAllListeners('SIGTERM'), stop()))`,
  ],
])('a program that handles a signal itself, with %s, goes on', async ([, before, under]) => {
  const url = urls['redis']!
  const { child, ended } = await running(
    `const stop = () => setTimeout(() => process.exit(7), 200)
    ${before}
    await locks.run('job', () => {
      ${under}
      return held()
    })`,
    url,
  )
  child.kill('SIGTERM')
  expect(await ended).toBe(7)
  expect(await isGivenBack(url)).toBe(true)
})

test('the first process of a container ends, too', async ({ skip }) => {
  const inContainer = ['unshare', '--pid', '--fork', '--kill-child']
  if (spawnSync(inContainer[0]!, [...inContainer.slice(1), 'true']).status !== 0) return skip()
  const url = urls['redis']!
  const { child, ended } = await running(`await locks.run('job', held)`, url, '', inContainer)
  const { stdout } = spawnSync('ps', ['-o', 'pid=', '--ppid', String(child.pid)], { encoding: 'utf8' })
  process.kill(Number(stdout), 'SIGTERM')
  expect(await ended).toBe(143)
  expect(await isGivenBack(url)).toBe(true)
})

// Each computation is longer than holdfast keeps its handlers after the last lock.
test.for([
  ['at once', 'setImmediate(compute)'],
  [
    'in the turn in which the handlers would go',
    'setTimeout(() => setImmediate(() => (setTimeout(() => setImmediate(compute)), busy(3000))), 1100)',
  ],
])('a signal ends a program that has no lock any more, and that computes %s', async ([, later]) => {
  const { ended } = await running(
    `
    const busy = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms)
    function compute() {
      void held()
      process.kill(process.pid, 'SIGTERM')
      busy(3000)
      setTimeout(() => process.exit(7), 5000)
    }
    await locks.run('job', () => {})
    ${later}`,
    urls['redis']!,
  )
  expect(await ended).toBe('SIGTERM')
})

test('there are handlers only while a lock is held or awaited, and none if releaseOnExit is false', async () => {
  const url = urls['redis']!
  const { child, ended } = await running(
    `
    const count = () => process.listenerCount('SIGTERM')
    const soon = () => new Promise((done) => setTimeout(done, 50))
    const counts = [count()]
    await locks.run('job', async () => (await soon(), counts.push(count())))
    while (count() > 0) await soon()
    await connect(url, { releaseOnExit: false }).run('job', async () => (await soon(), counts.push(count())))
    appendFileSync(file, counts.join())
    await connect(url, { releaseOnExit: false }).run('job', held)`,
    url,
    join(tmpdir(), `holdfast-handlers-${process.pid}`),
  )
  child.kill('SIGTERM')
  await ended
  expect(readFileSync(join(tmpdir(), `holdfast-handlers-${process.pid}`), 'utf8')).toBe('0,1,0')
  rmSync(join(tmpdir(), `holdfast-handlers-${process.pid}`))
  expect(await isGivenBack(url, 'job', '1s')).toBe(false)
})
