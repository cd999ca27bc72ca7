/**
 * `holdfast run` at a real terminal. Only tmux gives a test a terminal on every system. Without
 * tmux, these tests are skipped.
 */

import { describe, expect, test } from 'vitest'
import { CliSandbox, DAILY, until } from '../harness/helpers/cli.ts'
import { Terminal, hasTmux } from './helpers/terminal.ts'

const WAIT_SCRIPT = 'touch $DIR/up; while [ ! -e $DIR/go ]; do sleep 0.02; done'

describe.skipIf(!hasTmux)('on a terminal (needs tmux)', () => {
  test('prints a line for each change of position, and then the command can read from the terminal', async () => {
    const sandbox = new CliSandbox()
    const holder = await sandbox.startHolder('x')
    const ahead = await sandbox.startWaiter('x')
    const terminal = new Terminal(sandbox, 100)
    terminal.type(`hf x -- sh -c 'read -r line < /dev/tty; echo "<$line>"'`)
    await terminal.waitForScreen(
      new RegExp(`waiting for x: 2nd of 2, \\d+s; held \\d+s by \\S+ pid ${holder.pid} \\(`),
    )
    ahead.kill('SIGTERM')
    await terminal.waitForScreen(/waiting for x: 1st of 1/)
    sandbox.finishHolder()
    await holder.ended
    terminal.type('hello')
    await terminal.waitForScreen(/^<hello>/m)
  })

  test('Ctrl-C cancels the wait, or goes to the command while that runs', async () => {
    const sandbox = new CliSandbox()
    const terminal = new Terminal(sandbox, 100)
    terminal.type(
      `hf asked -- sh -c 'trap "echo asked once >> $DIR/got; exit 9" INT; ${WAIT_SCRIPT}'; echo code $?`,
    )
    await sandbox.waitForFile('up')
    const waiting = new Terminal(new CliSandbox(), 100)
    waiting.type(`hf asked --url ${sandbox.url} -- true`)
    await waiting.waitForScreen(/1st of 1/)
    waiting.press('C-c')
    // When a command dies of SIGINT, the shell also drops the rest of its own line.
    await until(
      () => /^\$\s*$/m.test(waiting.screen.trimEnd().split('\n').at(-1)!),
      'the prompt after the waiting',
    )
    waiting.type('echo code $?')
    await waiting.waitForScreen(/code 130/)
    terminal.press('C-c')
    await terminal.waitForScreen(/code 9/)
    expect(sandbox.read('got')).toBe('asked once\n')
  })

  test('a skip says who has done the job, when it is due, and how to run it now', async () => {
    const terminal = new Terminal(new CliSandbox(), 400)
    const job = `hf report ${DAILY.join(' ')} --`
    terminal.type(`${job} true; ${job} echo again; echo code $?`)
    await terminal.waitForScreen(
      /"report" is done: .* finished it at .* The next occurrence is at .*: holdfast job trigger report/,
    )
    await terminal.waitForScreen(/code 0/)
  })

  test('the same signal by kill reaches the command as well', async () => {
    const sandbox = new CliSandbox()
    const terminal = new Terminal(sandbox, 100)
    const line = `trap "echo asked once >> $DIR/got; exit 9" INT; echo $PPID > $DIR/wrapper; ${WAIT_SCRIPT}`
    terminal.type(`hf killed -- sh -c '${line}'; echo code $?`)
    await sandbox.waitForFile('up')
    process.kill(Number(sandbox.read('wrapper')), 'SIGINT')
    await terminal.waitForScreen(/code 9/)
    expect(sandbox.read('got')).toBe('asked once\n')
  })

  test('Ctrl-Z stops both, fg continues both', async () => {
    const sandbox = new CliSandbox()
    const terminal = new Terminal(sandbox, 100)
    terminal.type(`hf stopped -- sh -c '${WAIT_SCRIPT}'; echo code $?`)
    await sandbox.waitForFile('up')
    terminal.press('C-z')
    await terminal.waitForScreen(/Stopped|Suspended/)
    sandbox.finishHolder()
    terminal.type('fg; echo code $?')
    await terminal.waitForScreen(/^code 0/m)
  })

  test('a stop in the first moment of the command stops both, too', async () => {
    const terminal = new Terminal(new CliSandbox(), 100)
    for (let round = 1; round <= 20; round++) {
      terminal.type(`hf early${round} -- sh -c 'kill -TSTP 0; echo went on ${round}'`)
      await terminal.waitForScreen(new RegExp(`stopping; "early${round}"[^]*(Stopped|Suspended)`))
      terminal.type('fg')
      await terminal.waitForScreen(new RegExp(`^went on ${round}`, 'm'))
    }
  })
})
