/**
 * Other runtimes (Bun, Deno), systems and processors, and processes with a faked clock. `npm run test:matrix loaders` installs the
 * runtimes.
 */

import { execFileSync, spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync, readdirSync, renameSync, writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { createInterface } from 'node:readline'
import { pathToFileURL } from 'node:url'
import { describe, expect, onTestFinished, test } from 'vitest'
import { connect } from '../../src/index.ts'
import { BACKEND_SERVERS } from '../harness/helpers/backend-servers.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { BIN, CliSandbox } from '../harness/helpers/cli.ts'
import { PROBE_STALLED_SIGNAL, STALLED_SIGNAL_REPORT } from '../harness/helpers/stalled-signal.ts'
import { createTempDirectory } from '../harness/helpers/workers.ts'
import { Workerd } from '../harness/servers/workerd.ts'

const LIBRARY = JSON.stringify(pathToFileURL(resolve('dist/index.js')).href)

/** Returns the output of a program. `preloadCode` runs before the library is loaded. */
function runWithPreload(preloadCode: string, program: string): string {
  const preload = `data:text/javascript,${encodeURIComponent(preloadCode)}`
  const args = [
    '--import',
    preload,
    '--input-type=module',
    '-e',
    `import { connect } from ${LIBRARY}\n${program}`,
  ]
  return execFileSync(process.execPath, args, { encoding: 'utf8' }).trim()
}

test.each([
  ['begins with the process, so its leases would end at once', 0],
  ['was faked and moved on by years, so it would see the leases of others as ended', 1e9],
])('a process is rejected if its clock %s', (_, aheadSeconds) => {
  const store = JSON.stringify(`file:${join(createTempDirectory(), 'store')}`)
  const clock = `
    const { hrtime } = process
    const start = hrtime()
    const fake = () => [hrtime(start)[0] + ${aheadSeconds}, hrtime(start)[1]]
    const bigint = () => BigInt(fake()[0]) * 1000000000n + BigInt(fake()[1])
    process.hrtime = Object.assign(fake, { bigint, ${aheadSeconds > 0 ? 'clock: {}' : ''} })`
  const program = `console.log(await connect(${store}).acquire('a').then(() => 'held', ({ code, message }) => code + message))`
  // With `enableGlobally`, Jest also fakes `nextTick` from the start.
  for (const preloadCode of [
    clock,
    `${clock}\nconst { nextTick } = process\nprocess.nextTick = Object.assign(nextTick, { bind: () => () => {} })`,
  ])
    expect(runWithPreload(preloadCode, program)).toMatch(
      /^INVALID_CONFIG.*cannot read the clock that all processes on the machine share/,
    )
})

test('without /proc, as in a tight sandbox, the error says at once what is missing', () => {
  const store = JSON.stringify(`file:${join(createTempDirectory(), 'store')}`)
  const hidden = `
    const files = process.getBuiltinModule('node:fs'), { readFileSync: read } = files
    files.readFileSync = (path, ...more) => read(String(path).startsWith('/proc/') ? '/none' + path : path, ...more)`
  const program = `console.log(await connect(${store}).acquire('a').then(() => 'held', ({ code, message }) => code + message))`
  expect(runWithPreload(hidden, program)).toMatch(/^INVALID_CONFIG.*mount \/proc/)
})

test('under the permission model of Node, the error says that file: cannot work', () => {
  const program = `require('./dist/index.js').connect('file:' + process.argv[1]).acquire('a').catch(({ code, message }) => console.log(code, message))`
  const args = [
    '--permission',
    '--allow-fs-read=*',
    '--allow-fs-write=*',
    '-e',
    program,
    createTempDirectory(),
  ]
  expect(String(spawnSync(process.execPath, args).stdout)).toMatch(
    /^PERMISSION_DENIED .*--permission/,
  )
})

test('on a Mac, Bun and Deno read the clock that Node reads there', () => {
  const store = JSON.stringify(`file:${join(createTempDirectory(), 'store')}`)
  const runtime = `
    const { hrtime } = process
    const start = hrtime()
    process.hrtime = () => hrtime(start)
    Object.defineProperty(process, 'platform', { value: 'darwin' })
    const clock_gettime = (clock, time) => {
      if (clock !== 4) throw new Error('this is not CLOCK_MONOTONIC_RAW')
      time.set(hrtime().map(BigInt))
    }
    globalThis.Deno = { dlopen: (library) => ({ symbols: library.endsWith('libSystem.B.dylib') && { clock_gettime } }) }`
  const boot = `
    import processes from 'node:child_process'
    import { syncBuiltinESMExports } from 'node:module'
    processes.spawnSync = () => ({ status: 0, stdout: 'boot' })
    syncBuiltinESMExports()`
  const program = `console.log(await connect(${store}).run('a', () => 'held'))`
  expect(runWithPreload(boot + runtime, program)).toBe('held')
})

test('locks work if `AsyncResource.emitDestroy` returns nothing, as in Bun', () => {
  const bun = `process.getBuiltinModule('node:async_hooks').AsyncResource.prototype.emitDestroy = () => {}`
  expect(runWithPreload(bun, `console.log(await connect('memory:').run('a', () => 'held'))`)).toBe(
    'held',
  )
})

test('a date that is far in the future does not use up the fencing tokens', () => {
  const store = JSON.stringify(`file:${join(createTempDirectory(), 'store')}`)
  const program = `
    for (const url of [${store}, 'memory:']) {
      const locks = connect(url)
      const fences = []
      for (let turn = 0; turn < 3; turn += 1) fences.push(await locks.run('a', ({ fencingToken }) => fencingToken))
      console.log(fences[0] < fences[1] && fences[1] < fences[2] && fences[2] < 2n ** 53n)
      await locks.close()
    }`
  expect(runWithPreload('Date.now = () => Date.UTC(9999, 11, 31)', program)).toBe('true\ntrue')
})

const ARM64 = resolve('tools/deps/emulated/arm64-node')
const MAC = ['--require', resolve('test/harness/helpers/simulate-macos.cjs')]
/** The command with which each runtime runs a program as text, and the one for a file. */
const RUNTIMES = {
  bun: [['bun', '-e'], ['bun']],
  deno: [
    ['deno', 'eval'],
    ['deno', 'run', '-A'],
  ],
  'Node as on a Mac': [
    [process.execPath, ...MAC, '--input-type=module', '-e'],
    [process.execPath, ...MAC],
  ],
  'Node on arm64': [[ARM64, '--input-type=module', '-e'], [ARM64]],
} as const
const otherRuntimes = Object.entries(RUNTIMES).map(([name, [evalCommand, file]]) => ({
  name,
  evalCommand,
  file,
}))
const isMissing = ([command]: readonly string[]): boolean =>
  spawnSync(command!, ['--version']).status !== 0

// The TTL is longer than the test timeout, because the death of the other process must be detected
// at once.
const SANDBOX = [
  process.execPath,
  ...MAC,
  '--require',
  resolve('test/harness/helpers/simulate-macos-sandbox.cjs'),
]
const sandbox = {
  name: 'Node as in a sandbox on a Mac',
  evalCommand: [...SANDBOX, '--input-type=module', '-e'],
  file: SANDBOX,
}

test.for([...otherRuntimes, sandbox])(
  '$name and Node exclude each other',
  async ({ name, evalCommand }, { skip }) => {
    if (isMissing(evalCommand)) return skip(`${name} is not installed`)
    const url = `file:${join(createTempDirectory(), 'store')}`
    const program = `
    import { connect } from ${LIBRARY}
    const locks = connect(${JSON.stringify(url)}, { ttl: '10m' })
    for (const name of ['a', 'b']) console.log(String((await locks.acquire(name)).fencingToken))
    setInterval(() => {}, 1000)`
    const other = spawn(evalCommand[0], [...evalCommand.slice(1), program], {
      stdio: ['ignore', 'pipe', 'inherit'],
    })
    onTestFinished(() => void other.kill('SIGKILL'))
    const lines = createInterface({ input: other.stdout })[Symbol.asyncIterator]()
    const locks = closeAfterTest(connect(url, { ttl: '10m' }))
    const otherToken = BigInt((await lines.next()).value as string)
    expect(await locks.tryAcquire('a')).toBeUndefined()
    await lines.next()
    const next = locks.acquire('a')
    other.kill('SIGKILL')
    expect((await next).fencingToken).toBeGreaterThan(otherToken)
  },
)

const STALL = '(ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms)'

test.for([
  { name: 'Node', evalCommand: [process.execPath, '--input-type=module', '-e'] },
  ...otherRuntimes.filter(({ name }) => !name.startsWith('Node')),
])('in $name, a saved signal notices a stall', ({ name, evalCommand }, { skip }) => {
  if (isMissing(evalCommand)) return skip(`${name} is not installed`)
  const program = `import { connect } from ${LIBRARY}
    const locks = connect('memory:', { logger: { warn() {}, debug() {} } })
    console.log(JSON.stringify(await (${PROBE_STALLED_SIGNAL})(locks, ${STALL})))`
  const output = execFileSync(evalCommand[0], [...evalCommand.slice(1), program], {
    timeout: 120_000,
  })
  expect(JSON.parse(String(output))).toEqual(STALLED_SIGNAL_REPORT)
})

test.skipIf(Workerd.isMissing())('in workerd, a saved signal notices a stall', async () => {
  // The clock of a Worker need not advance during a computation, so this moves it.
  const code = `import { connect } from 'holdfast/store'
    const { now } = Date
    const stall = (ms) => (Date.now = () => now() + ms)
    export default {
      fetch: async () => Response.json(await (${PROBE_STALLED_SIGNAL})(connect('memory:'), stall)),
    }`
  const config = { main: 'index.js', compatibility_date: '2026-08-04' }
  const worker = closeAfterTest(await Workerd.start({ config, files: { 'index.js': code } }))
  expect(await (await fetch(worker.url)).json()).toEqual(STALLED_SIGNAL_REPORT)
})

test('after a stall, execFile kills its command before any timer has fired', () => {
  const program = `import { execFile } from 'node:child_process'
    const { signal } = await connect('memory:').acquire('a', { ttl: '1s' })
    void (${STALL})(1000)
    const command = execFile('sleep', ['60'], { signal }, (error) => console.log(error.cause.code))
    process.nextTick(() => process.nextTick(() => console.log(command.killed)))`
  expect(runWithPreload('', program).split('\n').sort()).toEqual(['LEASE_LOST', 'true'])
})

describe.each(BACKEND_SERVERS)('on %s', (_, start) => {
  test.for(otherRuntimes)(
    '$name is rejected, and then waits for Node',
    async ({ name, evalCommand }, { skip }) => {
      if (isMissing(evalCommand)) return skip(`${name} is not installed`)
      const server = await start()
      const { url } = server
      onTestFinished(() => void server.end())
      const locks = closeAfterTest(connect(url, { ttl: '10m' }))
      const lease = await locks.acquire('a')
      const program = `
      import { connect } from ${LIBRARY}
      const locks = connect(${JSON.stringify(url)}, { ttl: '10m' })
      console.log(String(await locks.tryAcquire('a')))
      console.log(String(await locks.run('a', ({ fencingToken }) => fencingToken)))
      await locks.close()`
      const other = spawn(evalCommand[0], [...evalCommand.slice(1), program], {
        stdio: ['ignore', 'pipe', 'inherit'],
      })
      onTestFinished(() => void other.kill('SIGKILL'))
      const lines = createInterface({ input: other.stdout })[Symbol.asyncIterator]()
      expect((await lines.next()).value).toBe('undefined')
      await lease.release()
      expect(BigInt((await lines.next()).value as string)).toBeGreaterThan(lease.fencingToken)
    },
  )
})

test.for(otherRuntimes)(
  '$name serializes callers on memory:',
  ({ name, evalCommand }, { skip }) => {
    if (isMissing(evalCommand)) return skip(`${name} is not installed`)
    const program = `
    import { connect } from ${LIBRARY}
    const locks = connect('memory:')
    const order = []
    const first = await locks.acquire('a')
    const second = locks.run('a', () => order.push('second'))
    order.push(await locks.tryAcquire('a') === undefined ? 'first' : 'both')
    await first.release()
    await second
    console.log(order.join(' '))`
    expect(
      execFileSync(evalCommand[0], [...evalCommand.slice(1), program], { encoding: 'utf8' }),
    ).toBe('first second\n')
  },
)

test.for(otherRuntimes)(
  '$name and Node run 500 critical sections each, with increasing fencing tokens',
  async ({ name, evalCommand }, { skip }) => {
    if (isMissing(evalCommand)) return skip(`${name} is not installed`)
    const directory = createTempDirectory()
    const program = `
      import { connect } from ${LIBRARY}
      import { appendFileSync, readFileSync, writeFileSync } from 'node:fs'
      const [count, log] = ${JSON.stringify([join(directory, 'count'), join(directory, 'log')])}
      const locks = connect(${JSON.stringify(`file:${join(directory, 'store')}`)}, { ttl: '10m' })
      for (let section = 0; section < 500; section += 1) {
        await locks.run('a', async ({ fencingToken }) => {
          const before = Number(readFileSync(count))
          await new Promise((resolve) => setImmediate(resolve))
          writeFileSync(count, String(before + 1))
          appendFileSync(log, fencingToken + ' ')
        })
      }
      await locks.close()`
    writeFileSync(join(directory, 'count'), '0')
    const children = [evalCommand, [process.execPath, '--input-type=module', '-e']].map(
      ([command, ...args]) => spawn(command, [...args, program], { stdio: 'inherit' }),
    )
    onTestFinished(() => children.forEach((child) => void child.kill('SIGKILL')))
    const codes = await Promise.all(
      children.map(async (child) => (await once(child, 'exit'))[0] as unknown),
    )
    expect(codes).toEqual([0, 0])
    expect(readFileSync(join(directory, 'count'), 'utf8')).toBe('1000')
    const fencingTokens = readFileSync(join(directory, 'log'), 'utf8').trim().split(' ').map(Number)
    expect(fencingTokens).toEqual([...new Set(fencingTokens)].sort((a, b) => a - b))
  },
)

test.for([...otherRuntimes, sandbox])(
  'holdfast run on $name: when it is killed, its command is gone before the next one starts',
  async ({ name, evalCommand, file }, { skip }) => {
    if (isMissing(evalCommand)) return skip(`${name} is not installed`)
    const cli = new CliSandbox()
    const args = [...file.slice(1), BIN, 'run', '--url', cli.url, 'x', '--', 'sh', '-c']
    const script = 'sleep 1000 & echo $! > $DIR/pid; touch $DIR/up; wait'
    const holder = spawn(file[0], [...args, script], {
      env: { ...process.env, DIR: cli.dir },
      stdio: 'ignore',
    })
    onTestFinished(() => void holder.kill('SIGKILL'))
    await cli.waitForFile('up')
    const next = cli.run(
      'x',
      '--',
      'sh',
      '-c',
      '{ read -r a b state c < /proc/$(cat $DIR/pid)/stat; } 2> $DIR/gone; echo "$state"',
    )
    await next.waitForStderr(/1st of 1/)
    holder.kill('SIGKILL')
    // Z: a zombie, which is dead but was not collected by its parent.
    expect((await next.ended).stdout).toMatch(/^Z?\n$/)
  },
)

test('on a Mac, a busy holder refuses connections, and keeps its lock until it is dead', async () => {
  const directory = createTempDirectory()
  const url = JSON.stringify(`file:${directory}`)
  const [node, ...args] = RUNTIMES['Node as on a Mac'][0]
  const start = (
    command: readonly string[],
    program: string,
  ): AsyncIterator<string> & { readonly kill: () => void } => {
    const child = spawn(
      command[0]!,
      [...command.slice(1), `import { connect } from ${LIBRARY}\n${program}`],
      {
        stdio: ['ignore', 'pipe', 'inherit'],
      },
    )
    const kill = (): void => void child.kill('SIGKILL')
    onTestFinished(kill)
    return Object.assign(createInterface({ input: child.stdout })[Symbol.asyncIterator](), { kill })
  }
  const holderProgram = `await connect(${url}).acquire('a'); console.log('holds'); setInterval(() => {}, 1000)`
  const holder = start([process.execPath, '--input-type=module', '-e'], holderProgram)
  await holder.next()
  // A socket that refuses connections stands in for a full backlog.
  const [socket] = readdirSync(join(directory, 's')).map((name) => join(directory, 's', name))
  const refusingServer = `require('net').createServer().listen(process.argv[1], () => process.kill(process.pid, 'SIGKILL'))`
  spawnSync(process.execPath, ['-e', refusingServer, `${socket}~`])
  renameSync(`${socket}~`, socket!)
  const waiter = start(
    [node, ...args],
    `const locks = connect(${url})
     console.log(String(await locks.tryAcquire('a')))
     console.log(await locks.run('a', () => 'next'))
     await locks.close()`,
  )
  expect((await waiter.next()).value).toBe('undefined')
  holder.kill()
  expect((await waiter.next()).value).toBe('next')
})

test('a store works on a Mac though its path is too long for a socket there', () => {
  const url = `file:${join(createTempDirectory(), 'long'.repeat(30))}`
  const [node, ...args] = RUNTIMES['Node as on a Mac'][1]
  const result = spawnSync(node, [...args, BIN, 'run', '--url', url, 'x', '--', 'echo', 'held'], {
    encoding: 'utf8',
  })
  expect(result).toMatchObject({ stdout: 'held\n', stderr: '', status: 0 })
})
