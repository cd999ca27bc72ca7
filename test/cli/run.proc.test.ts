/** `holdfast run` on one machine: its exit codes, what its command gets, and what it prints. */

import { execFileSync, spawnSync } from 'node:child_process'
import { chmodSync, chownSync, existsSync, mkdirSync, writeFileSync } from 'node:fs'
import { describe, expect, test } from 'vitest'
import { connect } from '../../src/index.ts'
import {
  BIN,
  CliProcess,
  CliSandbox,
  DAILY,
  isProcessRunning,
  until,
} from '../harness/helpers/cli.ts'
import { PID_NAMESPACE, requireNamespaces } from '../harness/helpers/namespaces.ts'
import { SEED } from '../harness/helpers/settings.ts'
import { createRandom } from '../harness/random.ts'

describe('exit codes', () => {
  test('holdfast exits with the code of the command, or dies of the same signal', async () => {
    const sandbox = new CliSandbox()
    const runScript = async (line: string) => {
      const { code, signal, stderr } = await sandbox.sh('x', line).ended
      return [code ?? signal, stderr]
    }
    expect(await runScript('exit 7')).toEqual([7, ''])
    expect(await runScript('kill -TERM $$')).toEqual(['SIGTERM', ''])
    // Our own core file would overwrite that of the command.
    expect(await runScript('ulimit -c 0; kill -SEGV $$')).toEqual([139, ''])
    expect(await runScript('kill -KILL $$')).toEqual([137, ''])
  })

  test('75: the lock is held, and the holder is named unless -q is set', async () => {
    const sandbox = new CliSandbox()
    const holder = await sandbox.startHolder('x', '--label', 'nightly')
    const { code, stderr } = await sandbox.run('x', '-w', '0.5', '--', 'true').ended
    expect(code).toBe(75)
    expect(stderr).toMatch(
      new RegExp(
        `holdfast: "x" is held; timed out after 500 ms\n  held by  \\S+ pid ${holder.pid} \\(nightly\\)\n  since    .*\n` +
          `  release  holdfast release x --request --url ${sandbox.url}\n$`,
      ),
    )
    const tryRun = (...options: string[]) => sandbox.run('x', '-n', ...options, '--', 'true').ended
    expect(await tryRun('-q')).toMatchObject({ code: 75, stderr: '' })
    expect(await tryRun('-E', '3')).toMatchObject({
      code: 3,
      stderr: expect.stringContaining('did not wait') as string,
    })
    expect(await tryRun('-E', '0')).toMatchObject({ code: 0, stderr: '' })
    sandbox.finishHolder()
    expect(await holder.ended).toMatchObject({ code: 0 })
  })

  test('69, 77 and 78: the store is full, belongs to another user, or is open to others', async () => {
    const sandbox = new CliSandbox()
    const args = ['run', 'x', '--url', sandbox.url, '--', 'touch', sandbox.path('up')]
    const full = spawnSync('sh', [
      '-c',
      'ulimit -f 0; exec "$0" "$@"',
      process.execPath,
      BIN,
      ...args,
    ])
    expect(full.status).toBe(69)
    expect(existsSync(sandbox.path('up'))).toBe(false)
    const runAt = (url: string) => sandbox.start(['run', 'x', '--url', url, '--', 'true']).ended
    mkdirSync(sandbox.path('theirs'), { mode: 0o700 })
    const isRoot = process.getuid!() === 0
    if (isRoot) chownSync(sandbox.path('theirs'), 65_534, 65_534)
    expect(await runAt(isRoot ? `file:${sandbox.dir}/theirs` : 'file:/usr')).toMatchObject({
      code: 77,
      stdout: '',
    })
    mkdirSync(sandbox.path('open'))
    chmodSync(sandbox.path('open'), 0o777)
    expect(await runAt(`file:${sandbox.dir}/open`)).toMatchObject({ code: 78 })
    expect(await runAt('foo:bar')).toMatchObject({ code: 78 })
  })

  test('70: a bug in holdfast ends the command, and is reported as a bug', async () => {
    const sandbox = new CliSandbox()
    const args = [
      'run',
      'x',
      '--url',
      sandbox.url,
      '--',
      'sh',
      '-c',
      'echo $$ > $DIR/pid; touch $DIR/up; sleep 60',
    ]
    const bug = `data:text/javascript,import fs from 'node:fs'; const look = setInterval(() => { if (fs.existsSync('${sandbox.dir}/up')) { clearInterval(look); throw new Error('boom') } }, 20)`
    const { code, stderr } = await sandbox.start(args, { node: ['--import', bug] }).ended
    expect(stderr).toContain('holdfast: this is a bug in holdfast: Error: boom')
    expect(code).toBe(70)
    await until(() => !isProcessRunning(Number(sandbox.read('pid'))), 'the end of the command')
  })

  test('126 and 127: the command cannot be started, and a job that did not start is not done', async () => {
    const sandbox = new CliSandbox()
    writeFileSync(sandbox.path('script'), '#!/bin/sh\n')
    writeFileSync(sandbox.path('bad'), '#!/no/such/interpreter\n', { mode: 0o755 })
    const getOutcome = async (file: string) => [
      (await sandbox.run('x', ...DAILY, '--', sandbox.path(file)).ended).code,
      await sandbox.readFailure('x'),
    ]
    expect(await getOutcome('script')).toEqual([126, 'Command NOT_EXECUTABLE'])
    expect(await getOutcome('bad')).toEqual([127, 'Command NOT_FOUND'])
    expect(await sandbox.run('x', '-n', '--', 'no-such-command').ended).toMatchObject({
      code: 127,
      stderr: 'holdfast: no-such-command: command not found, or its interpreter is missing\n',
    })
  })

  test('a job that fails without output is reported, for example in the mail of cron', async () => {
    const { code, stderr } = await new CliSandbox().run('x', ...DAILY, '--', 'sh', '-c', 'exit 3')
      .ended
    expect([code, stderr]).toEqual([
      3,
      'holdfast: "x" is not done (exit code 3), so the next call runs it again\n',
    ])
  })

  test('79: a force release kills the command immediately, or is detected by the release', async () => {
    const sandbox = new CliSandbox()
    const holder = sandbox.sh(
      'x',
      'trap "" TERM; echo $HOLDFAST_FENCING_TOKEN > $DIR/fence; touch $DIR/up; sleep 60',
      '--json',
    )
    await sandbox.waitForFile('up')
    const locks = connect(sandbox.url)
    expect(await locks.admin.forceRelease('x', BigInt(sandbox.read('fence')))).toBe(true)
    await locks.close()
    const { code, stderr } = await holder.ended
    expect(code).toBe(79)
    const events = stderr
      .trimEnd()
      .split('\n')
      .map((line) => JSON.parse(line) as object)
    expect(events.at(-1)).toMatchObject({
      type: 'error',
      code: 79,
      message: expect.stringContaining('by an operator'),
    })
    const release = `${process.execPath} ${BIN} release x --url ${sandbox.url} --force --fencing-token $HOLDFAST_FENCING_TOKEN`
    // On a busy machine, the supervisor may notice the loss while the command is still exiting.
    const runUntilCommandEndsFirst = async (): Promise<string> => {
      const result = await sandbox.sh('x', release, '--ttl', '10m').ended
      expect(result.code).toBe(79)
      const wasTerminated = result.stderr.includes('the command was terminated')
      return wasTerminated ? runUntilCommandEndsFirst() : result.stderr
    }
    expect(await runUntilCommandEndsFirst()).toContain('"x" was lost before the command ended')
  })
})

describe('the command', () => {
  test('its stdin, stdout and stderr are untouched, byte for byte', async () => {
    const sandbox = new CliSandbox()
    const random = createRandom(SEED)
    const input = Buffer.from(Array.from({ length: 3_000_000 }, () => 256 * random()))
    const { stdout, code } = await sandbox.start(['run', '--url', sandbox.url, 'x', '--', 'cat'], {
      input,
    }).ended
    expect(Buffer.from(stdout, 'latin1').equals(input)).toBe(true)
    expect(code).toBe(0)
    // The command gets our own descriptors, and we did not make them non-blocking.
    const flags = 'grep flags /proc/self/fdinfo/0 /proc/self/fdinfo/1 /proc/self/fdinfo/2'
    expect((await sandbox.sh('x', flags, '-v').ended).stdout).not.toMatch(/:\s+0\d*[4567]\d{3}$/m)
  })

  test('it gets the open files of its shell, and also those with high numbers', async () => {
    const sandbox = new CliSandbox()
    const descriptors = [3, 9, 10, 14, 17, 18, 63]
    const inner = descriptors.map((fd) => `echo ${fd} >&${fd}`).join('; ')
    const redirections = descriptors.map((fd) => `${fd}>$DIR/log${fd}`).join(' ')
    const run = `'${process.execPath}' '${BIN}' run y --url ${sandbox.url} -- bash -c '${inner}'`
    expect(await sandbox.sh('x', `bash -c "exec ${redirections}; ${run}"`).ended).toMatchObject({
      code: 0,
    })
    expect(descriptors.map((fd) => sandbox.read(`log${fd}`).trim())).toEqual(
      descriptors.map(String),
    )
  })

  test('it finds what it holds in its environment, and its name as it was typed', async () => {
    const sandbox = new CliSandbox()
    const line =
      'echo $HOLDFAST_NAME $HOLDFAST_MODE $HOLDFAST_FENCING_TOKEN; tr "\\0" " " < /proc/$$/cmdline'
    const { stdout } = await sandbox.sh('a b', line).ended
    expect(stdout).toMatch(/^a b exclusive [1-9]\d*\nsh -c /)
  })

  test('shared holders run together, permits up to their number', async () => {
    for (const [mode, conflictingMode] of [
      [['-s'], []],
      [
        ['-p', '1/2'],
        ['-p', '2/2'],
      ],
    ]) {
      const sandbox = new CliSandbox()
      await sandbox.startHolder('x', ...mode!)
      expect(await sandbox.run('x', ...mode!, '-n', '--', 'true').ended).toMatchObject({ code: 0 })
      expect(await sandbox.run('x', ...conflictingMode!, '-n', '--', 'true').ended).toMatchObject({
        code: 75,
      })
    }
  })

  test.each([[['x']], [['between', 'x']]])(
    'a job under its own lock is skipped, and does not count as done: %j',
    async (names) => {
      const sandbox = new CliSandbox()
      const inner = `${names.map((name) => `'${process.execPath}' '${BIN}' run ${name} ${DAILY.join(' ')} --url ${sandbox.url} -- `).join('')}true`
      const { code, stderr } = await sandbox.sh('x', inner, ...DAILY).ended
      expect({ code, stderr }).toMatchObject({
        code: 75,
        stderr: expect.stringMatching(/Acquire the lock only once/) as string,
      })
      expect((await sandbox.sh('x', 'echo ran', ...DAILY).ended).stdout).toBe('ran\n')
    },
  )

  test('commands that wait for themselves or for each other are warned', async () => {
    const sandbox = new CliSandbox()
    const nested = (...names: string[]): string =>
      names
        .map((name) => `'${process.execPath}' '${BIN}' run ${name} --url ${sandbox.url} -- `)
        .join('')
    const [selfNested, indirectlyNested] = [
      sandbox.sh('x', `${nested('x')} true`),
      sandbox.sh('a', `${nested('b', 'a')} true`),
    ]
    // Both hold before they acquire the other lock.
    const rendezvous = (outer: string, inner: string): string =>
      `touch $DIR/${outer}; while [ ! -e $DIR/${inner} ]; do sleep 0.02; done`
    const deadlocked = [['m', 'n'] as const, ['n', 'm'] as const].map(([outer, inner]) =>
      sandbox.sh(outer, `${rendezvous(outer, inner)}; ${nested(inner)} true`),
    )
    await selfNested.waitForStderr(
      /^ {2}"x" is held by .* pid \d+ .*, which has started this program.* Acquire the lock only once/m,
    )
    await indirectlyNested.waitForStderr(/^ {2}"a" is held by .*, which has started this program/m)
    for (const command of deadlocked)
      await command.waitForStderr(
        /^ {2}"[mn]" is held by a client that is waiting for "[mn]", which you hold/m,
      )
  })
})

/** Node starts the job, and closes the descriptors that a child would inherit. */
const spawnFromNode = (options: string): string =>
  `${process.execPath} -e 'child_process.spawn("sh", [process.env.DIR + "/job"], { stdio: "ignore", ${options} }).unref()'`

describe('what the command leaves running', () => {
  /** Creates a sandbox with a job that runs until the file `go` exists. */
  const createSandboxWithJob = (): CliSandbox => {
    const sandbox = new CliSandbox()
    const job =
      'echo $$ > DIR/pid; touch DIR/up; while [ ! -e DIR/go ]; do sleep 0.02; done; echo job >> DIR/log'
    writeFileSync(sandbox.path('job'), job.replaceAll('DIR', sandbox.dir))
    return sandbox
  }

  test.each([
    ['a job in the background', 'sh $DIR/job &'],
    [
      'one in a session of its own, without its environment',
      '(env -i PATH=$PATH setsid sh $DIR/job &)',
    ],
    ['one without the descriptors of its parent', spawnFromNode('')],
  ])(
    '%s: the lock is held until it has ended, and the code is that of the command',
    async (_, start) => {
      const sandbox = createSandboxWithJob()
      const holder = sandbox.sh('x', `${start}\nexit 3`)
      await sandbox.waitForFile('up')
      const next = await sandbox.startWaiter('x', 'echo next >> $DIR/log')
      await holder.waitForStderr(
        /the command exited, but left sh \(pid \d+\) .*running\. "x" stays held while descendants run/,
      )
      sandbox.finishHolder()
      expect(await holder.ended).toMatchObject({ code: 3 })
      await next.ended
      expect(sandbox.read('log')).toBe('job\nnext\n')
    },
  )

  test('the notice shows a name that is not ASCII', async () => {
    const sandbox = createSandboxWithJob()
    const holder = sandbox.sh('x', 'ln -s /bin/sh $DIR/备份; $DIR/备份 $DIR/job &')
    await holder.waitForStderr(/the command exited, but left .* running/)
    sandbox.finishHolder()
    expect((await holder.ended).stderr).toContain('but left 备份 (pid')
  })

  test('TERM ends it, and leaves the code as it is', async () => {
    const sandbox = createSandboxWithJob()
    const holder = sandbox.sh('x', 'setsid sh $DIR/job & exit 3')
    await sandbox.waitForFile('up')
    await holder.waitForStderr(/left sh/)
    holder.kill('SIGTERM')
    expect(await holder.ended).toMatchObject({ code: 3 })
    expect(isProcessRunning(Number(sandbox.read('pid')))).toBe(false)
  })

  test('TERM that came before the command had ended ends it, too, even in a session of its own', async () => {
    const sandbox = createSandboxWithJob()
    const holder = sandbox.sh('x', 'setsid sh $DIR/job & wait')
    await sandbox.waitForFile('up')
    holder.kill('SIGTERM')
    expect(await holder.ended).toMatchObject({ signal: 'SIGTERM' })
    expect(isProcessRunning(Number(sandbox.read('pid')))).toBe(false)
  })

  test.each([
    ['a daemon', [], spawnFromNode('detached: true')],
    [
      'anything, with --no-wait-children,',
      ['--no-wait-children'],
      'sh $DIR/job > /dev/null 2>&1 &',
    ],
  ])('%s does not keep the lock, and is left alone', async (_, options, start) => {
    const sandbox = createSandboxWithJob()
    expect(await sandbox.sh('x', start, ...options).ended).toMatchObject({ code: 0, stderr: '' })
    expect(await sandbox.run('x', '-n', '--', 'true').ended).toMatchObject({ code: 0 })
    await sandbox.waitForFile('up')
    expect(isProcessRunning(Number(sandbox.read('pid')))).toBe(true)
    sandbox.finishHolder()
    await sandbox.waitForFile('log')
  })
})

test('without a terminal, one line shows the holder, the position and the lease; -v and --json show more', async () => {
  const sandbox = new CliSandbox()
  const holder = await sandbox.startHolder('x', '--label', 'a\u001B[2Jb')
  const waiter = await sandbox.startWaiter('x')
  const jsonWaiter = sandbox.run('x', '--json', '--', 'true')
  await jsonWaiter.waitForStderr(/2,/)
  const quiet = sandbox.run('x', '-q', '--', 'true')
  sandbox.finishHolder()
  expect((await waiter.ended).stderr).toMatch(
    new RegExp(
      `^holdfast: waiting for x: 1st of 1, \\d+s; held \\d+s by \\S+ pid ${holder.pid} \\(a\\[2Jb\\), lease \\d+m \\d\\ds\n$`,
    ),
  )
  const lines = (await jsonWaiter.ended).stderr.trimEnd().split('\n')
  const events = lines.map((line) => JSON.parse(line) as { type: string })
  // On a busy machine, one of them reports a stall.
  expect(events.filter(({ type }) => type !== 'note')).toMatchObject([
    { type: 'lock.waiting', name: 'x', position: 2, holders: [{ owner: { pid: holder.pid } }] },
    { type: 'lock.acquired', mode: 'exclusive' },
    { type: 'lock.released', outcome: 'released' },
  ])
  expect((await quiet.ended).stderr).toBe('')
  expect((await sandbox.run('x', '-v', '--', 'true').ended).stderr).toMatch(
    /^holdfast: acquired .*\n[^]*released "x"\n$/,
  )
})

test('the topmost descendant is named, even if pids have wrapped around', ({ skip }) => {
  const [unshare, ...options] = requireNamespaces(skip, PID_NAMESPACE)
  const setLastPid = (pid: number): string => `echo ${pid} > /proc/sys/kernel/ns_last_pid`
  const job = `sh -c '${setLastPid(300)}; sleep 5; true' &`
  const run = [process.execPath, BIN, 'run', '--url', `file:${new CliSandbox().dir}`, 'x', '--']
  const namespace = [...options, 'sh', '-c', `${setLastPid(5000)}; "$@"`]
  const { stderr } = spawnSync(unshare, [...namespace, 'sh', ...run, 'sh', '-c', job])
  expect(String(stderr)).toMatch(/left sh \(pid 5\d{3}\) and 1 more running/)
})

test('as the first process of a container, the exit code reports the signal that killed the command', ({
  skip,
}) => {
  const [unshare, ...options] = requireNamespaces(skip, PID_NAMESPACE)
  const sandbox = new CliSandbox()
  const container = [...options, process.execPath, BIN, 'run', 'x']
  const args = [...container, '--url', sandbox.url, '--', 'sh', '-c', 'kill -TERM $$']
  expect(spawnSync(unshare, args).status).toBe(143)
})

test('an old Node gets one clear line', () => {
  const runWithNodeVersion = (version: string) =>
    spawnSync(process.execPath, [
      '-e',
      `Object.defineProperty(process.versions, 'node', { value: '${version}' }); require('${BIN}')`,
    ])
  const { status, stderr } = runWithNodeVersion('22.12.0')
  expect([status, String(stderr)]).toEqual([
    78,
    expect.stringMatching(/^holdfast needs Node 26 .* is Node 22.12.0\./),
  ])
  expect(String(runWithNodeVersion('22.13.0').stderr)).not.toContain('needs Node')
})

test('startup loads no driver, and writes no file but the store', async () => {
  const sandbox = new CliSandbox()
  const node = ['--import', new URL('record-loads.mjs', import.meta.url).href]
  const env = { TMPDIR: sandbox.dir }
  await sandbox.start(['run', '--url', sandbox.url, 'x', '--', 'true'], { node, env }).ended
  const loaded = sandbox
    .read('loaded')
    .split('\n')
    .filter((url) => /\/(dist|node_modules)\//.test(url))
  expect(loaded.map((url) => url.replace(/.*\/dist\//, '')).sort()).toEqual([
    'bin/main.js',
    'shared/connect.js',
    'shared/core.js',
    'shared/etcd-startup.js',
    'shared/file-startup.js',
    'shared/mongodb-startup.js',
    'shared/mysql-startup.js',
    'shared/postgres-startup.js',
    'shared/redis-startup.js',
    'shared/rolldown-runtime.js',
    'shared/status.js',
  ])
  expect(execFileSync('ls', [sandbox.dir], { encoding: 'utf8' })).toBe('loaded\nstore\n')
})

test('neither the arguments of a command nor its environment are written into the store', async () => {
  const sandbox = new CliSandbox()
  const args = [
    'run',
    '--url',
    sandbox.url,
    'x',
    '--',
    'sh',
    '-c',
    'touch $DIR/up; sleep 60',
    '--password=hunter2',
  ]
  const { pid } = sandbox.start(args, { env: { API_TOKEN: 'swordfish' } })
  await sandbox.waitForFile('up')
  const storeContains = (text: string) =>
    spawnSync('grep', ['-r', text, sandbox.path('store')]).status === 0
  expect([String(pid), 'hunter2', 'swordfish', 'touch'].map(storeContains)).toEqual([
    true,
    false,
    false,
    false,
  ])
})

test('help, version, and JSON for a usage error', async () => {
  const getStdout = async (...args: string[]) => (await new CliProcess(args).ended).stdout
  expect(await getStdout('--version')).toMatch(/^\d+\.\d+\.\d+\n$/)
  expect(await getStdout('--help')).toContain('holdfast run NAME -- command')
  const { code, stderr } = await new CliProcess(['run', 'x', '--wat', '--json', '--', 'true']).ended
  expect([code, JSON.parse(stderr)]).toMatchObject([64, { type: 'error', code: 64 }])
})
