/** `holdfast run` at a real terminal. Only tmux gives a test a terminal on every system. Without tmux, these tests are skipped. */
import { describe, expect, test } from 'vitest'
import { CliSandbox, DAILY, until } from './helpers/holdfast.ts'
import { Terminal, hasTmux } from './helpers/terminal.ts'

const UNTIL_GO = 'touch $DIR/up; while [ ! -e $DIR/go ]; do sleep 0.02; done'

describe.skipIf(!hasTmux)('on a terminal (needs tmux)', () => {
  test('a line for each change of the place, and then the command, which can read from the terminal', async () => {
    const place = new CliSandbox()
    const holder = await place.startHolder('x')
    const ahead = await place.startWaiter('x')
    const terminal = new Terminal(place, 100)
    terminal.type(`hf x -- sh -c 'read -r line < /dev/tty; echo "<$line>"'`)
    await terminal.waitForScreen(
      new RegExp(`waiting for x: 2nd of 2, 0:\\d\\d; held 0:\\d\\d by \\S+ pid ${holder.pid} \\(`),
    )
    ahead.kill('SIGTERM')
    await terminal.waitForScreen(/waiting for x: 1st of 1/)
    place.finishHolder()
    await holder.ended
    terminal.type('hello')
    await terminal.waitForScreen(/^<hello>/m)
  })

  test('Ctrl-C while waiting gives up, while the command runs it is the command’s', async () => {
    const place = new CliSandbox()
    const terminal = new Terminal(place, 100)
    terminal.type(
      `hf asked -- sh -c 'trap "echo asked once >> $DIR/got; exit 9" INT; ${UNTIL_GO}'; echo code $?`,
    )
    await place.waitForFile('up')
    const waiting = new Terminal(new CliSandbox(), 100)
    waiting.type(`hf asked --url ${place.url} -- true`)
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
    expect(place.read('got')).toBe('asked once\n')
  })

  test('a skip says who has done the job, when it is due, and how to run it now', async () => {
    const terminal = new Terminal(new CliSandbox(), 400)
    const job = `hf report ${DAILY.join(' ')} --`
    terminal.type(`${job} true; ${job} echo again; echo code $?`)
    await terminal.waitForScreen(
      /"report" is done: .* finished it at .* The next period starts at .*: holdfast reset report/,
    )
    await terminal.waitForScreen(/code 0/)
  })

  test('the same signal by kill reaches the command as well', async () => {
    const place = new CliSandbox()
    const terminal = new Terminal(place, 100)
    const line = `trap "echo asked once >> $DIR/got; exit 9" INT; echo $PPID > $DIR/wrapper; ${UNTIL_GO}`
    terminal.type(`hf killed -- sh -c '${line}'; echo code $?`)
    await place.waitForFile('up')
    process.kill(Number(place.read('wrapper')), 'SIGINT')
    await terminal.waitForScreen(/code 9/)
    expect(place.read('got')).toBe('asked once\n')
  })

  test('Ctrl-Z stops both, fg continues both', async () => {
    const place = new CliSandbox()
    const terminal = new Terminal(place, 100)
    terminal.type(`hf stopped -- sh -c '${UNTIL_GO}'; echo code $?`)
    await place.waitForFile('up')
    terminal.press('C-z')
    await terminal.waitForScreen(/Stopped|Suspended/)
    place.finishHolder()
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
