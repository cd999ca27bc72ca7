/** A dead holder's lock is kept while its children run, and is freed when they have exited. */

import { execFileSync, spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { resolve } from 'node:path'
import { createInterface } from 'node:readline'
import { pathToFileURL } from 'node:url'
import { describe, expect, onTestFinished, test } from 'vitest'
import {
  haveChildrenExited,
  identifyProcess,
  identifySelf,
} from '../../../src/backends/file/processes.ts'
import { until } from '../../harness/clocks/host-clock.ts'
import { TIMED_OUT } from '../../harness/helpers/busy-errors.ts'
import { PID_NAMESPACE, requireNamespaces } from '../../harness/helpers/namespaces.ts'
import {
  createTempDirectory,
  startWorker,
  startWorkers,
  type Worker,
} from '../../harness/helpers/workers.ts'

const IMPORT = `import { connect } from '${pathToFileURL('dist/index.js').href}'
  import { spawn } from 'node:child_process'`
/** With an explicit ttl, the fallback for orphans is as long, so no test passes by waiting. */
const LONG_TTL = { ttl: '10m' } as const
const IS_LINUX = process.platform === 'linux'

const tryLock = (worker: Worker): Promise<boolean> =>
  worker.evaluate((context) => context.tryAcquire('a'))
const isHeld = (worker: Worker): Promise<boolean> =>
  worker.evaluate(async ({ locks }) => (await locks.admin.inspect('a')) !== undefined)

function kill(pid: number): void {
  spawnSync('kill', ['-9', String(pid)])
}

/** Kills a process that is not our child, and waits until it is gone or a zombie. */
async function killAndWait(pid: number): Promise<void> {
  kill(pid)
  await until(
    () => !/^\s*[^Z\s]/.test(spawnSync('ps', ['-o', 'stat=', '-p', String(pid)]).stdout.toString()),
  )
}

/** Runs a program that prints a pid and then dies. That pid is killed after the test. */
async function runHolder(program: string): Promise<number> {
  const holder = spawn(
    process.execPath,
    ['--disable-warning=HoldfastWarning', '--input-type=module', '-e', `${IMPORT}\n${program}`],
    {
      stdio: ['ignore', 'pipe', 'inherit'],
      // In a shared session, the orphans of other test files would count as its descendants.
      detached: true,
    },
  )
  const exited = once(holder, 'exit')
  const pid = Number(await once(holder.stdout, 'data'))
  onTestFinished(() => kill(pid))
  await exited
  return pid
}

async function spawnSleeper(worker: Worker): Promise<number> {
  const pid = await worker.evaluate(
    () =>
      process.getBuiltinModule('node:child_process').spawn('sleep', ['600'], { stdio: 'ignore' })
        .pid!,
  )
  onTestFinished(() => kill(pid))
  // The pid is recorded at the end of the tick, which may be after the reply.
  await worker.evaluate(() => {})
  return pid
}

describe.runIf(IS_LINUX).each([
  ['Linux', {}],
  [
    'a simulated Mac',
    { nodeArgs: ['--require', resolve('test/harness/helpers/simulate-macos.cjs')] },
  ],
])('on %s, a dead holder with two children', (_, conditions) => {
  async function start(): Promise<{ holder: Worker; other: Worker; first: number; last: number }> {
    const [holder, other] = (await startWorkers(
      2,
      `file:${createTempDirectory()}`,
      LONG_TTL,
      conditions,
    )) as [Worker, Worker]
    const first = await spawnSleeper(holder)
    await holder.evaluate((context) => context.acquire('a'))
    return { holder, other, first, last: await spawnSleeper(holder) }
  }

  test.each([
    ['tryAcquire', tryLock],
    ['inspect', async (worker: Worker) => !(await isHeld(worker))],
  ])('holds the lock for %s until the last child has exited', async (_, isFree) => {
    const { holder, other, first, last } = await start()
    await holder.kill()
    expect(await isFree(other)).toBe(false)
    await killAndWait(last)
    expect(await isFree(other)).toBe(false)
    kill(first)
    await expect.poll(() => isFree(other)).toBe(true)
  })

  test('is succeeded by a queued waiter when the last child has exited', async () => {
    const { holder, other, first, last } = await start()
    const granted = other.evaluate((context) => context.acquire('a', { wait: '30s' }))
    await until(() =>
      holder.evaluate(async ({ locks }) => (await locks.admin.inspect('a'))?.waiters.length === 1),
    )
    await holder.kill()
    await killAndWait(first)
    await expect(
      other.evaluate((context) => context.acquire('a', { wait: '500ms' })),
    ).rejects.toMatchObject(TIMED_OUT)
    expect(await other.evaluate(({ leases }) => leases.has('a'))).toBe(false)
    kill(last)
    await granted
  })
})

describe.runIf(IS_LINUX)('the lock of a dead holder is kept until the exit of', () => {
  const SLEEP = `spawn('sleep', ['600'], { stdio: 'ignore' })`
  const killShellProgram = (isDetached: boolean): string => `await lock()
    const shell = spawn('sh', ['-c', 'sleep 600 & echo $!; wait'], { detached: ${isDetached}, stdio: ['ignore', 'pipe', 'ignore'] })
    const pid = Number(await new Promise((resolve) => shell.stdout.once('data', resolve)))
    shell.kill('SIGKILL')`

  test.each([
    ['a child that is older than connect()', `const { pid } = ${SLEEP}; await lock()`],
    ['the command of a killed shell', killShellProgram(false)],
    ['the command of a killed, detached shell', killShellProgram(true)],
    [
      'a child that is older than the log segment',
      `const { pid } = ${SLEEP}; const locks = await lock()
      for (let round = 0; round < 2000; round += 1) await locks.run('b', () => {})`,
    ],
  ])('%s', async (_, program) => {
    const url = `file:${createTempDirectory()}`
    const other = await startWorker(url, LONG_TTL)
    const pid = await runHolder(`
      async function lock() {
        const locks = connect('${url}', { ttl: '10m' })
        await locks.acquire('a')
        return locks
      }
      ${program}
      console.log(String(pid))
      process.exit()`)
    await expect(
      other.evaluate((context) => context.acquire('a', { wait: '500ms' })),
    ).rejects.toMatchObject(TIMED_OUT)
    await killAndWait(pid)
    expect(await tryLock(other)).toBe(true)
  })
})

/** Runs a command as a child of a subreaper in the same process group. See prctl(2). */
const SUBREAPER = [
  'python3',
  '-c',
  'import ctypes, subprocess, sys; ctypes.CDLL(None).prctl(36, 1); subprocess.call(sys.argv[1:]); print(flush=True); input()',
]
const HAS_PYTHON = spawnSync('python3', ['-c', 'import ctypes']).status === 0

describe.runIf(IS_LINUX)('in a session of its own, a dead holder', () => {
  /** A script that waits for its command, prints an empty line, and then evaluates its input. */
  const SCRIPT = ['sh', '-c', '"$@"; echo; while read -r line; do eval "$line"; done', 'sh']

  /** Runs a holder under `launcher` until it has died. Each pid that is printed is killed after the test. */
  async function start(
    program: string,
    launcher = SCRIPT,
    conditions: { nodeArgs?: string[] } = {},
  ) {
    const url = `file:${createTempDirectory()}`
    const source = `${IMPORT}
      import { once } from 'node:events'
      const locks = connect('${url}', { ttl: '10m' })
      await locks.acquire('a')
      async function startShell(line) {
        const shell = spawn('sh', ['-c', line], { stdio: ['ignore', 'pipe', 'ignore'] })
        const exited = once(shell, 'exit')
        process.stdout.write(String(await once(shell.stdout, 'data')))
        return { shell, exited }
      }
      ${program}
      process.kill(process.pid, 'SIGKILL')`
    const node = [
      process.execPath,
      ...(conditions.nodeArgs ?? []),
      '--input-type=module',
      '-e',
      source,
    ]
    const [file, ...args] = [...launcher, ...node]
    const script = spawn(file!, args, { detached: true, stdio: ['pipe', 'pipe', 'ignore'] })
    const pids: number[] = []
    onTestFinished(() => [script.pid!, ...pids].forEach(kill))
    const lines = createInterface(script.stdout)[Symbol.asyncIterator]()
    const readPids = async (): Promise<void> => {
      for (let line = await lines.next(); line.value; line = await lines.next())
        pids.push(Number(line.value))
    }
    await readPids()
    const runInScript = (line: string): Promise<void> => {
      script.stdin.write(`${line}; echo\n`)
      return readPids()
    }
    return { other: await startWorker(url, LONG_TTL, conditions), pids, runInScript }
  }

  async function expectHeldUntilExit({
    other,
    pids,
  }: {
    other: Worker
    pids: number[]
  }): Promise<void> {
    expect(await tryLock(other)).toBe(false)
    for (const pid of pids) await killAndWait(pid)
    await expect.poll(() => tryLock(other)).toBe(true)
  }

  const killShell = (line: string): string =>
    `(await startShell(${JSON.stringify(line)})).shell.kill('SIGKILL')`
  const BACKGROUND_JOB = `await (await startShell('sleep 600 & echo $!')).exited`
  const MANY_CHILDREN = `for (let count = 0; count < 40; count += 1) await once(spawn('true'), 'exit')`

  test.each([
    ['has left the process group', killShell(`timeout 600 sh -c 'echo $$; exec sleep 600'; true`)],
    ['has outlived its shell', BACKGROUND_JOB],
    ['has outlived its shell and many later children', `${BACKGROUND_JOB}; ${MANY_CHILDREN}`],
  ])('keeps the lock for a descendant that %s', async (_, program) => {
    await expectHeldUntilExit(await start(program))
  })

  test.runIf(HAS_PYTHON)(
    'keeps the lock for a descendant that a subreaper in its group has adopted',
    async () => {
      await expectHeldUntilExit(await start(killShell('sleep 600 & echo $!; wait'), SUBREAPER))
    },
  )

  test('keeps the lock on a simulated Mac for a descendant that has outlived its shell', async () => {
    const mac = { nodeArgs: ['--require', resolve('test/harness/helpers/simulate-macos.cjs')] }
    const { other } = await start(`${BACKGROUND_JOB}; ${MANY_CHILDREN}`, [...SCRIPT, 'setsid'], mac)
    expect(await tryLock(other)).toBe(false)
  })

  test('frees the lock beside later commands of its script, and daemons of other sessions', async () => {
    const { other, runInScript } = await start(killShell('echo $$; exec sleep 600'))
    await runInScript('sleep 600 & echo $!')
    await runInScript(`timeout 600 sleep 600 & sleep 0.1; echo $!; pgrep -P $!`)
    await runInScript(`(setsid sh -c 'echo $$; exec sleep 600 >&-' &) | cat`)
    expect(await tryLock(other)).toBe(true)
  })

  test('frees the lock beside an orphan that is younger than a child without descendants', async () => {
    const { other, runInScript } = await start(`await once(spawn('true'), 'exit')
      await new Promise((resolve) => setTimeout(resolve, 500))`)
    await runInScript('(sleep 600 & echo $!)')
    expect(await tryLock(other)).toBe(true)
  })
})

test('a child that is spawned just before its parent exits keeps the lock', async () => {
  const url = `file:${createTempDirectory()}`
  await runHolder(`await connect('${url}', { ttl: '10m' }).acquire('a')
    console.log(String(spawn('sleep', ['600'], { stdio: 'ignore' }).pid))
    process.exit()`)
  expect(await tryLock(await startWorker(url, LONG_TTL))).toBe(false)
})

test('a child that is spawned after close() keeps a lock that was not released', async () => {
  const url = `file:${createTempDirectory()}`
  await runHolder(`const locks = connect('${url}', { ttl: '10m', grace: '10ms' })
    await new Promise((entered) => void locks.run('a', () => new Promise(() => entered())).catch(() => {}))
    await locks.close()
    console.log(String(spawn('sleep', ['600'], { stdio: 'ignore' }).pid))
    process.kill(process.pid, 'SIGKILL')`)
  expect(await tryLock(await startWorker(url, LONG_TTL))).toBe(false)
})

test.for([
  ['its own /proc', PID_NAMESPACE],
  ['the outer /proc', PID_NAMESPACE.slice(0, -1)],
] as const)(
  'a waiter in another pid namespace with %s does not mistake a running child for dead',
  async ([, options], { skip }) => {
    const commandPrefix = requireNamespaces(skip, options)
    const url = `file:${createTempDirectory()}`
    const [holder, other] = await Promise.all([
      startWorker(url, LONG_TTL),
      startWorker(url, LONG_TTL, { commandPrefix }),
    ])
    await holder.evaluate((context) => context.acquire('a'))
    await spawnSleeper(holder)
    await holder.kill()
    expect(await tryLock(other)).toBe(false)
  },
)

describe.runIf(IS_LINUX)('haveChildrenExited', () => {
  test('is false for children that are not identified', () => {
    expect(haveChildrenExited({ ...identifySelf()!, children: undefined })).toBe(false)
  })

  test('tells a reused pid from the child', () => {
    const self = identifySelf()!
    const earlier = { pid: process.pid, startedAt: self.owner.startedAt! + 1, group: process.pid }
    expect(haveChildrenExited({ ...self, children: [self.owner] })).toBe(false)
    expect(haveChildrenExited({ ...self, children: [earlier] })).toBe(true)
  })

  test('counts a zombie as exited', () => {
    const child = spawn('sleep', ['600'], { detached: true, stdio: 'ignore' })
    const record = { ...identifySelf()!, children: [identifyProcess(child.pid!)!] }
    expect(haveChildrenExited(record)).toBe(false)
    child.kill('SIGKILL')
    // Node cannot reap the child while this test blocks the event loop.
    while (!readFileSync(`/proc/${child.pid}/stat`, 'utf8').includes(') Z ')) continue
    expect(haveChildrenExited(record)).toBe(true)
  })
})

test('child processes are observed only while a file: backend is open', () => {
  const program = `${IMPORT}
    import { hasSubscribers } from 'node:diagnostics_channel'
    const seen = []
    const look = () => seen.push(hasSubscribers('child_process'))
    await connect('memory:').run('a', () => {})
    look()
    const [one, two] = [1, 2].map(() => connect('file:${createTempDirectory()}'))
    for (const each of [one, two]) await each.run('a', () => {})
    for (const each of [one, two]) {
      await each.close()
      look()
    }
    console.log(seen.join())`
  const output = execFileSync(process.execPath, ['--input-type=module', '-e', program], {
    encoding: 'utf8',
  })
  expect(output).toBe('false,true,false\n')
})
