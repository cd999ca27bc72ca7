/**
 * Signals to `holdfast run` in each phase: while it waits, while its command runs, and after its
 * end. terminal.proc.test.ts has keys.
 */

import { spawn } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { constants } from 'node:os'
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, onTestFinished, test, vi } from 'vitest'
import { SignalHandler } from '../../src/cli/supervisor/signals.ts'
import { connect } from '../../src/index.ts'
import { realRuntime } from '../../src/runtime/runtime.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { BIN, CliSandbox, DAILY, isProcessRunning, until } from '../harness/helpers/cli.ts'
import { TcpProxy } from '../harness/proxies/tcp-proxy.ts'
import { Etcd } from '../harness/servers/etcd.ts'
import { RedisServer } from '../harness/servers/redis.ts'

test.each(['SIGINT', 'SIGTERM', 'SIGHUP', 'SIGQUIT'] as const)(
  '%s while waiting cancels the request',
  async (signal) => {
    const sandbox = new CliSandbox()
    await sandbox.startHolder('x')
    const waiter = await sandbox.startWaiter('x')
    waiter.kill(signal)
    const ended = await waiter.ended
    expect(ended.code ?? 128 + constants.signals[ended.signal!]).toBe(
      128 + constants.signals[signal],
    )
    const locks = connect(sandbox.url)
    expect((await locks.admin.inspect('x'))?.waiters).toEqual([])
    await locks.close()
  },
)

test.each(['INT', 'TERM', 'USR1'])(
  '%s while the command runs reaches its whole group, and holdfast exits with its code',
  async (name) => {
    const sandbox = new CliSandbox()
    // A shell lets background processes ignore INT, so the grandchild runs in the foreground.
    const command = sandbox.sh(
      'x',
      `trap 'echo child >> $DIR/got; exit 42' ${name}
        sh -c 'trap "echo grandchild >> $DIR/got; exit" ${name}; touch $DIR/up; while :; do sleep 0.02; done'
        while :; do sleep 0.02; done`,
    )
    await sandbox.waitForFile('up')
    command.kill(`SIG${name}` as NodeJS.Signals)
    const { code, stderr } = await command.ended
    expect(code).toBe(42)
    expect(stderr).not.toContain('holdfast')
    await until(() => sandbox.read('got').includes('grandchild'), 'the grandchild')
  },
)

test.runIf(process.platform === 'linux').each(['the wrapper', 'the command'])(
  'systemd signals all processes of a service, %s first: the command gets it once, however long it takes to end',
  async (first) => {
    const sandbox = new CliSandbox()
    const command = sandbox.sh(
      'x',
      `trap 'echo TERM >> $DIR/got' TERM; touch $DIR/up; while [ ! -e $DIR/go ]; do sleep 0.02; done`,
    )
    await sandbox.waitForFile('up')
    // The watchdog, the command, and the one that notices it.
    const listChildren = (): number[] =>
      readFileSync(`/proc/${command.pid}/task/${command.pid}/children`, 'latin1')
        .trim()
        .split(' ')
        .map(Number)
    await until(() => listChildren().length === 3, 'all processes of the service')
    const pids =
      first === 'the wrapper' ? [command.pid, ...listChildren()] : [...listChildren(), command.pid]
    for (const pid of pids) process.kill(pid, 'SIGTERM')
    await sandbox.waitForFile('got')
    // It would be forwarded after a second.
    await sleep(1500)
    sandbox.finishHolder()
    expect(await command.ended).toMatchObject({ code: 0 })
    expect(sandbox.read('got')).toBe('TERM\n')
  },
)

test('a stopped supervisor stops the command, and both resume', async () => {
  const sandbox = new CliSandbox()
  const command = await sandbox.startHolder('x')
  command.kill('SIGTSTP')
  await command.waitForStderr(/stopping; "x" is held for (\d+m )?\d+s more/)
  // D: after vfork, the shell is blocked until its stopped child runs exec.
  const isStopped = (pid: number) => / [TD] /.test(readFileSync(`/proc/${pid}/stat`, 'latin1'))
  await until(
    () => isStopped(Number(sandbox.read('pid'))) && isStopped(command.pid),
    'both to stop',
  )
  command.kill('SIGCONT')
  sandbox.finishHolder()
  expect(await command.ended).toMatchObject({ code: 0 })
})

test.for([
  ['is ended by the signal', 'touch $DIR/up; sleep 60', 'SIGTERM'],
  ['stops, and fails', 'trap "exit 3" TERM; touch $DIR/up; while :; do sleep 0.02; done', 3],
  [
    'had ended, and left a process at work',
    '(while kill -0 $$ 2> /dev/null; do sleep 0.02; done; touch $DIR/up; sleep 60) &',
    'SIGTERM',
  ],
  ['exits with 0', 'trap "exit 0" TERM; touch $DIR/up; while :; do sleep 0.02; done', 'SIGTERM'],
] as const)('after SIGTERM, a job that %s is not done', async ([, line, status]) => {
  const sandbox = new CliSandbox()
  const command = sandbox.sh('x', line, ...DAILY)
  await sandbox.waitForFile('up')
  command.kill('SIGTERM')
  const { code, signal, stderr } = await command.ended
  expect(code ?? signal).toBe(status)
  expect(stderr).toContain('"x" is not done (it was interrupted by SIGTERM)')
  expect(await sandbox.readFailure('x')).toBe('Command SIGTERM')
  expect((await sandbox.sh('x', 'echo ran', ...DAILY).ended).stdout).toBe('ran\n')
})

test('only a job that exits with 0 is done', async () => {
  const sandbox = new CliSandbox()
  const runsAgain = async (line: string): Promise<boolean> => {
    await sandbox.sh(line, line, ...DAILY).ended
    return (await sandbox.sh(line, 'echo ran', ...DAILY).ended).stdout === 'ran\n'
  }
  const lines = ['exit 0', 'exit 3', 'kill -KILL $$']
  expect(await Promise.all(lines.map(runsAgain))).toEqual([false, true, true])
})

test('after the command has ended, a signal ends holdfast despite an unresponsive server, and spares its descendants', async () => {
  const server = closeAfterTest(await RedisServer.start())
  const proxy = closeAfterTest(await TcpProxy.start(server.port))
  const releaseStalled = proxy.stall(/\r\nrelease\r\n/, 'up')
  const sandbox = new CliSandbox(`redis://127.0.0.1:${proxy.port}`)
  const command = sandbox.sh(
    'x',
    'sleep 30 > /dev/null 2>&1 & echo $! > $DIR/pid; exit 7',
    '--no-wait-children',
  )
  await releaseStalled
  // Otherwise the client would replace the stalled connection, and release the lock on the new one.
  proxy.blackhole()
  // Long enough for the timer of the deadline, which must not treat the released lease as lost.
  await sleep(1500)
  expect(isProcessRunning(command.pid)).toBe(true)
  command.kill('SIGINT')
  // Without the signal it takes the 5 s of the request timeout, and says that the lock could not be
  // released.
  expect(await command.ended).toMatchObject({ code: 7, stderr: '' })
  const pid = Number(sandbox.read('pid'))
  expect(isProcessRunning(pid)).toBe(true)
  process.kill(pid, 'SIGKILL')
})

test('a second Ctrl-C ends holdfast while an unresponsive server delays the record of a failure', async () => {
  const server = closeAfterTest(await RedisServer.start())
  const proxy = closeAfterTest(await TcpProxy.start(server.port))
  const sandbox = new CliSandbox(`redis://127.0.0.1:${proxy.port}`)
  const command = await sandbox.startHolder('x', ...DAILY)
  const recordStalled = proxy.stall(/jobRecord.*failed/, 'up')
  command.kill('SIGINT')
  await recordStalled
  proxy.blackhole()
  // A repeated signal counts only after the window in which duplicates are ignored.
  await sleep(250)
  command.kill('SIGINT')
  // Without the second signal, it takes two request timeouts, and says that the lock is not released.
  expect(await command.ended).toMatchObject({
    signal: 'SIGINT',
    stderr:
      'holdfast: "x" is not done (it was interrupted by SIGINT), so the next call runs it again\n',
  })
})

test('a signal right after the end of the command leaves time for the release, so a job that is done stays done', async () => {
  const { members } = closeAfterTest(await Etcd.start())
  // Recording the success of a job takes several requests here.
  const proxy = closeAfterTest(await TcpProxy.start(members[0]!.port))
  const sandbox = new CliSandbox(`etcd://127.0.0.1:${proxy.port}`)
  const command = await sandbox.startHolder('x', ...DAILY, '--verbose', '--ttl', '10m')
  proxy.delay(30)
  sandbox.finishHolder()
  // This renewal is the first step of recording. An earlier signal would count as an interruption.
  while (!command.stderr.includes('renewed')) await sleep(5)
  command.kill('SIGTERM')
  expect((await command.ended).code).toBe(0)
  proxy.heal()
  const locks = closeAfterTest(connect(sandbox.url))
  expect((await locks.admin.inspectJob('x'))?.lastSuccess?.owner.pid).toBe(command.pid)
})

test('a signal that arrives twice at once, as from timeout or npm, counts once and leaves time to cancel the request', async () => {
  const killSpy = vi.spyOn(process, 'kill').mockReturnValue(true)
  let now = 0
  const clock = vi.spyOn(realRuntime, 'monotonicMs').mockImplementation(() => now)
  const signals = new SignalHandler()
  onTestFinished(() => {
    killSpy.mockRestore()
    clock.mockRestore()
    for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP', 'SIGQUIT'] as const)
      process.removeAllListeners(signal)
  })
  const send = (): boolean => process.emit('SIGTERM', 'SIGTERM')
  send()
  expect(signals.abortSignal.reason).toBe('SIGTERM')
  send()
  expect(killSpy).not.toHaveBeenCalled()
  now = 1000
  const cleanup = signals.enterCleanupAndAwait(new Promise(() => {}))
  send()
  expect(await cleanup).toBe(undefined)
})

test('under nohup, a hang-up of the terminal ends nothing', async () => {
  const sandbox = new CliSandbox()
  const line =
    'echo $PPID > $DIR/pid; touch $DIR/up; while [ ! -e $DIR/go ]; do sleep 0.02; done; exit 5'
  const args = [process.execPath, BIN, 'run', '--url', sandbox.url, 'x', '--', 'sh', '-c', line]
  const env = { ...process.env, DIR: sandbox.dir }
  const shell = spawn('bash', ['-c', 'nohup "$0" "$@"; exit', ...args], { env, stdio: 'ignore' })
  const ended = new Promise((resolve) => shell.once('exit', resolve))
  await sandbox.waitForFile('up')
  process.kill(Number(sandbox.read('pid')), 'SIGHUP')
  await sleep(300)
  sandbox.finishHolder()
  expect(await ended).toBe(5)
})
