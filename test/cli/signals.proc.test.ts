/** Signals to `holdfast run` in each phase: while it waits, while its command runs, and after its end. terminal.proc.test.ts has keys. */
import { spawn } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { constants } from 'node:os'
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, onTestFinished, test, vi } from 'vitest'
import { SignalHandler } from '../../src/cli/supervisor/signals.ts'
import { connect } from '../../src/index.ts'
import { realRuntime } from '../../src/runtime/runtime.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { closeAfterTest } from '../helpers/cleanup.ts'
import { Etcd } from '../../harness/servers/etcd.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { BIN, CliSandbox, DAILY, isProcessRunning, until } from './helpers/holdfast.ts'

test.each(['SIGINT', 'SIGTERM', 'SIGHUP', 'SIGQUIT'] as const)(
  '%s while waiting gives the place up',
  async (signal) => {
    const place = new CliSandbox()
    await place.startHolder('x')
    const waiter = await place.startWaiter('x')
    waiter.kill(signal)
    const ended = await waiter.ended
    expect(ended.code ?? 128 + constants.signals[ended.signal!]).toBe(
      128 + constants.signals[signal],
    )
    const locks = connect(place.url)
    expect((await locks.inspect('x'))?.waiters).toEqual([])
    await locks.close()
  },
)

test.each(['INT', 'TERM', 'USR1'])(
  '%s while the command runs goes to its whole group, and its code is ours',
  async (name) => {
    const place = new CliSandbox()
    // A shell lets background processes ignore INT, so the grandchild runs in the foreground.
    const command = place.sh(
      'x',
      `trap 'echo child >> $DIR/got; exit 42' ${name}
        sh -c 'trap "echo grandchild >> $DIR/got; exit" ${name}; touch $DIR/up; while :; do sleep 0.02; done'
        while :; do sleep 0.02; done`,
    )
    await place.waitForFile('up')
    command.kill(`SIG${name}` as NodeJS.Signals)
    const { code, stderr } = await command.ended
    expect(code).toBe(42)
    expect(stderr).not.toContain('holdfast')
    await until(() => place.read('got').includes('grandchild'), 'the grandchild')
  },
)

test.runIf(process.platform === 'linux').each(['the wrapper', 'the command'])(
  'systemd signals all processes of a service, %s first: the command gets it once, however long it takes to end',
  async (first) => {
    const place = new CliSandbox()
    const command = place.sh(
      'x',
      `trap 'echo TERM >> $DIR/got' TERM; touch $DIR/up; while [ ! -e $DIR/go ]; do sleep 0.02; done`,
    )
    await place.waitForFile('up')
    // The watchdog, the command, and the one that notices it.
    const children = (): number[] =>
      readFileSync(`/proc/${command.pid}/task/${command.pid}/children`, 'latin1')
        .trim()
        .split(' ')
        .map(Number)
    await until(() => children().length === 3, 'all processes of the service')
    const all =
      first === 'the wrapper' ? [command.pid, ...children()] : [...children(), command.pid]
    for (const pid of all) process.kill(pid, 'SIGTERM')
    await place.waitForFile('got')
    // It would be forwarded after a second.
    await sleep(1500)
    place.finishHolder()
    expect(await command.ended).toMatchObject({ code: 0 })
    expect(place.read('got')).toBe('TERM\n')
  },
)

test('a stopped wrapper stops the command, and both go on', async () => {
  const place = new CliSandbox()
  const command = await place.startHolder('x')
  command.kill('SIGTSTP')
  await command.waitForStderr(/stopping; "x" is held for \d+:\d\d more/)
  // D: after vfork, the shell stands still until its stopped child runs exec.
  const stands = (of: number) => / [TD] /.test(readFileSync(`/proc/${of}/stat`, 'latin1'))
  await until(() => stands(Number(place.read('pid'))) && stands(command.pid), 'both to stop')
  command.kill('SIGCONT')
  place.finishHolder()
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
  const place = new CliSandbox()
  const command = place.sh('x', line, ...DAILY)
  await place.waitForFile('up')
  command.kill('SIGTERM')
  const { code, signal, stderr } = await command.ended
  expect(code ?? signal).toBe(status)
  expect(stderr).toContain('"x" is not done (it was interrupted by SIGTERM)')
  expect((await place.sh('x', 'echo ran', ...DAILY).ended).stdout).toBe('ran\n')
})

test('only a job that exits with 0 is done', async () => {
  const place = new CliSandbox()
  const runsAgain = async (line: string): Promise<boolean> => {
    await place.sh(line, line, ...DAILY).ended
    return (await place.sh(line, 'echo ran', ...DAILY).ended).stdout === 'ran\n'
  }
  const lines = ['exit 0', 'exit 3', 'kill -KILL $$']
  expect(await Promise.all(lines.map(runsAgain))).toEqual([false, true, true])
})

test('when the command has ended, a signal ends us though the server does not answer; the rest of the command is left alone', async () => {
  const server = closeAfterTest(await RedisServer.start())
  const wire = closeAfterTest(await TcpProxy.start(server.port))
  const leaving = wire.stall(/\r\nrelease\r\n/, 'up')
  const place = new CliSandbox(`redis://127.0.0.1:${wire.port}`)
  const command = place.sh(
    'x',
    'sleep 30 > /dev/null 2>&1 & echo $! > $DIR/pid; exit 7',
    '--no-wait-children',
  )
  await leaving
  // Otherwise the client would replace the stalled connection, and release the lock on the new one.
  wire.blackhole()
  // Long enough for the timer of the deadline, which must not treat the released lease as lost.
  await sleep(1500)
  expect(isProcessRunning(command.pid)).toBe(true)
  command.kill('SIGINT')
  // Without the signal it takes the 5 s of the request timeout, and says that the lock could not be released.
  expect(await command.ended).toMatchObject({ code: 7, stderr: '' })
  const pid = Number(place.read('pid'))
  expect(isProcessRunning(pid)).toBe(true)
  process.kill(pid, 'SIGKILL')
})

test('a signal right after the end of the command leaves time for the release, so a job that is done stays done', async () => {
  const { members } = closeAfterTest(await Etcd.start())
  // Recording the success of a job takes several requests here.
  const wire = closeAfterTest(await TcpProxy.start(members[0]!.port))
  const place = new CliSandbox(`etcd://127.0.0.1:${wire.port}`)
  const command = await place.startHolder('x', ...DAILY, '--verbose', '--ttl', '10m')
  wire.delay(30)
  place.finishHolder()
  // This renewal is the first step of recording. An earlier signal would count as an interruption.
  while (!command.stderr.includes('renewed')) await sleep(5)
  command.kill('SIGTERM')
  expect((await command.ended).code).toBe(0)
  wire.heal()
  const locks = closeAfterTest(connect(place.url))
  expect((await locks.inspectJob('x'))?.lastSuccess?.owner.pid).toBe(command.pid)
})

test('a signal that comes twice at once, as from timeout or npm, was sent once: there is time to give the place up', async () => {
  const killed = vi.spyOn(process, 'kill').mockReturnValue(true)
  let now = 0
  const clock = vi.spyOn(realRuntime, 'monotonicMs').mockImplementation(() => now)
  const signals = new SignalHandler()
  onTestFinished(() => {
    killed.mockRestore()
    clock.mockRestore()
    for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP', 'SIGQUIT'] as const)
      process.removeAllListeners(signal)
  })
  const send = (): boolean => process.emit('SIGTERM', 'SIGTERM')
  send()
  expect(signals.abortSignal.reason).toBe('SIGTERM')
  send()
  expect(killed).not.toHaveBeenCalled()
  now = 1000
  const never = signals.enterCleanupAndAwait(new Promise(() => {}))
  send()
  expect(await never).toBe(undefined)
})

test('under nohup, a hang-up of the terminal ends nothing', async () => {
  const place = new CliSandbox()
  const line =
    'echo $PPID > $DIR/pid; touch $DIR/up; while [ ! -e $DIR/go ]; do sleep 0.02; done; exit 5'
  const words = [process.execPath, BIN, 'run', '--url', place.url, 'x', '--', 'sh', '-c', line]
  const env = { ...process.env, DIR: place.dir }
  const shell = spawn('bash', ['-c', 'nohup "$0" "$@"; exit', ...words], { env, stdio: 'ignore' })
  const ended = new Promise((done) => shell.once('exit', done))
  await place.waitForFile('up')
  process.kill(Number(place.read('pid')), 'SIGHUP')
  await sleep(300)
  place.finishHolder()
  expect(await ended).toBe(5)
})
