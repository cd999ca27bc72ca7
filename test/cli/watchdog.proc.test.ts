/**
 * The promise under test: whatever happens to the `holdfast` process, its command is gone before
 * anyone else can hold the lock.
 */

import { spawn } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, onTestFinished, test } from 'vitest'
import {
  BIN,
  type CliProcess,
  CliSandbox,
  findWatchdog,
  isProcessRunning,
  until,
} from '../harness/helpers/cli.ts'
import { IS_MATRIX } from '../harness/helpers/settings.ts'

/** How often each kill is repeated: `HOLDFAST_TRIALS=100 npx vitest run test/cli/watchdog`. */
const trials = Number(process.env['HOLDFAST_TRIALS'] ?? (IS_MATRIX ? 3 : 1))

/**
 * Trees of processes. `note` writes down a pid. Each tree creates the file `up` when all of it
 * runs.
 */
const PROCESS_TREES = {
  'a grandchild behind sh': 'sleep 1000 & note $!; touch $DIR/up; sleep 1000',
  'a daemon in its own session':
    'setsid sh -c "sleep 1000 & touch $DIR/up; sleep 1000" & note $!; sleep 1000',
  'an orphan in its own session, without its environment':
    '(env -i PATH=$PATH setsid sh -c "touch $DIR/up; sleep 1000" & note $!); sleep 1000',
  'one that ignores TERM':
    'trap "" TERM HUP INT; sh -c "sleep 1000" & note $!; touch $DIR/up; sleep 1000; sleep 1000',
  'one that starts others without end': 'touch $DIR/up; while :; do sleep 0.01 & sleep 0.001; done',
}

/**
 * The next command. It prints the processes of the tree that still run: those that were noted, and
 * those with a mark in their environment.
 */
const LIST_SURVIVORS = `
while read -r pid; do
  { read -r a b state c < /proc/$pid/stat; } 2> /dev/null && [ "$state" != Z ] && echo $pid $state
done < $DIR/pids
grep -lsz "^HOLDFAST_TEST_TREE=$DIR$" /proc/[0-9]*/environ; exit 0`

/**
 * Starts a process tree under the lock `x`. With `killSelf`, its supervisor kills itself around the
 * start of the command: see kill-self.mjs.
 */
function startTree(
  sandbox: CliSandbox,
  tree: string,
  options: readonly string[] = [],
  killSelf?: string,
): CliProcess {
  const line = `note() { echo $1 >> $DIR/pids; }; note $$; ${tree}`
  const node =
    killSelf === undefined ? [] : ['--import', new URL('kill-self.mjs', import.meta.url).href]
  const env = {
    HOLDFAST_TEST_TREE: sandbox.dir,
    ...(killSelf === undefined ? {} : { KILL_SELF: killSelf }),
  }
  writeFileSync(sandbox.path('pids'), '')
  return sandbox.start(['run', 'x', '--url', sandbox.url, ...options, '--', 'sh', '-c', line], {
    node,
    env,
  })
}

describe('a supervisor that is killed with SIGKILL', () => {
  test.each(Object.entries(PROCESS_TREES))(
    '%s: all of it is gone before the next one starts',
    async (_, tree) => {
      for (let trial = 0; trial < trials; trial += 1) {
        const sandbox = new CliSandbox()
        const first = startTree(sandbox, tree)
        await sandbox.waitForFile('up')
        const next = await sandbox.startWaiter('x', LIST_SURVIVORS)
        first.kill('SIGKILL')
        expect(await next.ended).toMatchObject({ code: 0, stdout: '' })
      }
    },
  )

  test('at any moment from its start on, and before, in and after the start of its command', async () => {
    const moments = ['before', 'after', 0, 300, 600, 1000, 2000, 4000].flatMap((moment) =>
      Array(trials).fill(String(moment)),
    )
    for (const [index, moment] of (moments as string[]).entries()) {
      for (const killSelf of [undefined, moment]) {
        const sandbox = new CliSandbox()
        const first = startTree(sandbox, PROCESS_TREES['a daemon in its own session'], [], killSelf)
        if (killSelf === undefined) {
          await sleep(30 + 25 * (index % 12))
          first.kill('SIGKILL')
        }
        expect(await first.ended).toMatchObject({ signal: 'SIGKILL' })
        expect(await sandbox.sh('x', LIST_SURVIVORS).ended).toMatchObject({ code: 0, stdout: '' })
      }
    }
  })

  test('a run inside of a run ends with the outer one, and its own lock is free only then', async () => {
    const sandbox = new CliSandbox()
    const inner = `'${process.execPath}' '${BIN}' run inner --url ${sandbox.url} -- sh -c`
    const outer = startTree(
      sandbox,
      `${inner} 'setsid sleep 1000 & echo $! >> $DIR/pids; touch $DIR/up; wait'`,
    )
    await sandbox.waitForFile('up')
    const next = await sandbox.startWaiter('inner', LIST_SURVIVORS)
    outer.kill('SIGKILL')
    expect(await next.ended).toMatchObject({ code: 0, stdout: '' })
  })
})

test('a supervisor that is killed with SIGKILL together with its watchdog: the next one waits for the command', async () => {
  const sandbox = new CliSandbox()
  const first = await sandbox.startHolder('x')
  const command = Number(sandbox.read('pid'))
  const next = await sandbox.startWaiter('x', LIST_SURVIVORS)
  // A running supervisor could replace its watchdog between the two kills.
  first.kill('SIGSTOP')
  for (const pid of [findWatchdog(first.pid)!, first.pid]) process.kill(pid, 'SIGKILL')
  await first.exited
  expect(await sandbox.sh('x', 'true', '-n').ended).toMatchObject({ code: 75 })
  expect(isProcessRunning(command)).toBe(true)
  sandbox.finishHolder()
  expect(await next.ended).toMatchObject({ code: 0 })
})

describe('a supervisor that is stopped', () => {
  test('past its ttl: the command is dead before the next one starts, and it exits with 79 when it resumes', async () => {
    const sandbox = new CliSandbox()
    const holder = startTree(sandbox, PROCESS_TREES['one that ignores TERM'], ['--ttl', '10'])
    await sandbox.waitForFile('up')
    const next = await sandbox.startWaiter('x', LIST_SURVIVORS)
    holder.kill('SIGSTOP')
    // The supervisor lives, and has the mark, too.
    expect((await next.ended).stdout).toBe(`/proc/${holder.pid}/environ\n`)
    holder.kill('SIGCONT')
    expect(await holder.ended).toMatchObject({
      code: 79,
      stderr: expect.stringContaining('the lease on "x" ended') as string,
    })
  })

  test('a command that handles TERM has time to exit, and its output stays readable', async () => {
    const sandbox = new CliSandbox()
    const line = `trap 'echo asked; exit 0' TERM; echo $PPID > $DIR/pid; touch $DIR/up; while :; do sleep 0.02; done`
    writeFileSync(sandbox.path('line'), line)
    const run = `exec '${process.execPath}' '${BIN}' run x --url ${sandbox.url} --ttl 15 -- sh $DIR/line`
    const shell = `${run} > >(cat > $DIR/log; touch $DIR/read) 2>&1`
    const holder = spawn('bash', ['-c', shell], {
      env: { ...process.env, DIR: sandbox.dir },
      stdio: 'ignore',
    })
    onTestFinished(() => void holder.kill('SIGKILL'))
    const ended = new Promise((resolve) => holder.once('exit', resolve))
    await sandbox.waitForFile('up')
    holder.kill('SIGSTOP')
    await until(() => sandbox.read('log').includes('asked'), 'the end of the command')
    holder.kill('SIGCONT')
    // The command exited with 0, but it may have left work undone.
    expect(await ended).toBe(79)
    await sandbox.waitForFile('read')
    // The shell may write that its `sleep` was terminated, too.
    expect(sandbox.read('log')).toMatch(/^asked\n(.*\n)*.*the lease on "x"/m)
  })

  test('and a machine that is paused past its ttl: its watchdog runs before the next holder starts', async () => {
    const sandbox = new CliSandbox()
    const holder = startTree(sandbox, PROCESS_TREES['one that ignores TERM'], ['--ttl', '10'])
    await sandbox.waitForFile('up')
    const next = await sandbox.startWaiter('x', LIST_SURVIVORS, '-v')
    const watchdog = findWatchdog(holder.pid)!
    holder.kill('SIGSTOP')
    next.kill('SIGSTOP')
    process.kill(watchdog, 'SIGSTOP')
    await sleep(11_000)
    next.kill('SIGCONT')
    // On a busy machine the processes may continue at different times. This delay does the same.
    await sleep(300)
    process.kill(watchdog, 'SIGCONT')
    const { stdout, stderr } = await next.ended
    expect(stderr).toContain('the machine was paused')
    expect(stdout).toBe(`/proc/${holder.pid}/environ\n`)
  })
})

test('a lease that is not renewed: the command is asked to end, in time and once, then killed, and the code is 79', async () => {
  const sandbox = new CliSandbox()
  const line = `trap 'echo asked >> $DIR/log' TERM USR1; touch $DIR/up; while :; do sleep 0.02; done`
  const args = ['run', '--url', sandbox.url, 'x', '--ttl', '16', '--signal', 'USR1']
  const node = ['--import', new URL('break-store.mjs', import.meta.url).href]
  const holder = sandbox.start([...args, '--', 'sh', '-c', line], { node })
  await sandbox.waitForFile('up')
  writeFileSync(sandbox.path('broken'), '')
  const { code, stderr } = await holder.ended
  expect(sandbox.read('log')).toBe('asked\n')
  expect(stderr).toMatch(
    /"x" was not renewed in time \(.+\), and its lease expires in [\d.]+ m?s; sending SIGUSR1 to the command/,
  )
  expect(code).toBe(79)
})

test('a date that is corrected by an hour, or a sleep of the machine, ends no command that holds in a file: store', async () => {
  const sandbox = new CliSandbox()
  // Only the wall clock shows either of them. The watchdog starts without this hook, so it reads
  // the real clock.
  const clockJump = `data:text/javascript,import fs from 'node:fs'; const now = Date.now; Date.now = () => now() + 3600000 * fs.existsSync('${sandbox.dir}/up')`
  const line = 'touch $DIR/up; sleep 2.5; exit 5'
  const args = ['run', '--url', sandbox.url, 'x', '--', 'sh', '-c', line]
  expect(await sandbox.start(args, { node: ['--import', clockJump] }).ended).toMatchObject({
    code: 5,
    stderr: '',
  })
})

describe('a watchdog', () => {
  test('counts a suspend against a lease on a network drive, where other hosts keep running', async () => {
    const place = new CliSandbox()
    const node = ['--import', new URL('suspend-on-network-fs.mjs', import.meta.url).href]
    const script = 'touch $DIR/up; exec sleep 15'
    const args = ['run', '--url', place.url, 'x', '--ttl', '1h', '--', 'sh', '-c', script]
    expect(await place.start(args, { node }).ended).toMatchObject({ code: 128 + 9 })
  })

  test('that is still starting when the command has ended does not run on', async () => {
    const sandbox = new CliSandbox()
    const node = ['--import', new URL('stall-watchdog.mjs', import.meta.url).href]
    const script = 'touch $DIR/up; while [ ! -e $DIR/go ]; do sleep 0.02; done'
    const args = ['run', '--url', sandbox.url, 'x', '--', 'sh', '-c', script]
    const holder = sandbox.start(args, { node })
    await sandbox.waitForFile('up')
    const watchdog = findWatchdog(holder.pid)!
    expect(isProcessRunning(watchdog)).toBe(true)
    sandbox.finishHolder()
    expect(await holder.ended).toMatchObject({ code: 0, stderr: '' })
    await until(() => !isProcessRunning(watchdog), 'the end of the watchdog')
  })

  test('that is killed is replaced, and the new one does its work', async () => {
    const sandbox = new CliSandbox()
    const holder = startTree(sandbox, PROCESS_TREES['a grandchild behind sh'], ['-v'])
    await sandbox.waitForFile('up')
    const watchdog = findWatchdog(holder.pid)!
    process.kill(watchdog, 'SIGKILL')
    await until(() => ![undefined, watchdog].includes(findWatchdog(holder.pid)), 'another watchdog')
    await holder.waitForStderr(/the watchdog exited \(SIGKILL\); restarting it/)
    const next = await sandbox.startWaiter('x', LIST_SURVIVORS)
    holder.kill('SIGKILL')
    expect(await next.ended).toMatchObject({ code: 0, stdout: '' })
  })

  test('that was paused past the ttl kills nothing, ignores a service manager, and exits with its supervisor', async () => {
    const sandbox = new CliSandbox()
    const holder = await sandbox.startHolder('x', '--ttl', '8', '-v')
    const watchdog = findWatchdog(holder.pid)!
    // The watchdog shows its code until it runs.
    await until(
      () => !readFileSync(`/proc/${watchdog}/cmdline`, 'latin1').includes('-e'),
      'the watchdog',
    )
    await sleep(500)
    process.kill(watchdog, 'SIGSTOP')
    await sleep(9000)
    for (const signal of ['SIGTERM', 'SIGHUP', 'SIGCONT'] as const) process.kill(watchdog, signal)
    await sleep(500)
    expect(findWatchdog(holder.pid)).toBe(watchdog)
    sandbox.finishHolder()
    expect(await holder.ended).toMatchObject({ code: 0 })
    await until(() => !isProcessRunning(watchdog), 'the end of the watchdog')
  })
})

test('what escapes, as docs/cli.md says: one that lost its parent, left its session and closed its descriptors', async () => {
  const sandbox = new CliSandbox()
  const escapee = `(setsid bash -c 'exec 15<&- 16<&-; echo $$ > $DIR/free; exec sleep 60' &)`
  const holder = startTree(
    sandbox,
    `${escapee}; while [ ! -s $DIR/free ]; do sleep 0.02; done; touch $DIR/up; sleep 1000`,
  )
  await sandbox.waitForFile('up')
  const pid = sandbox.read('free').trim()
  onTestFinished(() => void process.kill(Number(pid), 'SIGKILL'))
  holder.kill('SIGKILL')
  expect((await sandbox.sh('x', LIST_SURVIVORS).ended).stdout).toBe(`/proc/${pid}/environ\n`)
})
