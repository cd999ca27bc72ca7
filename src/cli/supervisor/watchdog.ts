/**
 * Ends the command when its wrapper cannot do so, because the wrapper is stopped or was killed.
 *
 * The guardian is its own process, in its own session. So a signal to the wrapper's process group or terminal does not reach it.
 * The wrapper sends it messages through a pipe, one line of JSON each. When a deadline passes, the guardian does what the wrapper should
 * have done. If the pipe ends before the command is done, the wrapper is dead. Then the guardian kills the tree at once.
 *
 * For `file:`, the guardian inherits a socket as descriptor 3. Other processes connect to that socket to see whether the holder lives. The
 * kernel refuses connections only when all processes that have the socket are gone. So nobody can take the lock of a dead wrapper before
 * the guardian is done. Windows cannot pass on a socket. There the guardian listens on its own pipe, and other processes look for that pipe
 * when the wrapper's pipe is gone.
 *
 * The pipe does not end too early. The wrapper may have forked a process that has not yet become the command. That process has a copy of
 * the wrapper's end of the pipe, and the kernel closes the copy when the process becomes the command. So when the pipe ends, no such
 * process is left. If there is a command, the guardian recognises it by the descriptor that it was given.
 */
import { closeSync, createReadStream } from 'node:fs'
import { Countdown, clocksOf } from './kill-timer.ts'
import type { Orders } from './watchdog-client.ts'
import { GUARDIAN } from './processes.ts'
import { Tree } from './process-tree.ts'

const LIFELINE = 3
/**
 * The guardian asks the command to end this much later than the wrapper, or after a quarter of the time until the kill if that is less. The
 * wrapper may only be slow, on a busy machine. Then the command is asked once: many programs quit immediately when they are asked a second
 * time.
 */
const AFTER_WRAPPER_MS = 1000

// Deno puts the name of a file before them.
const [wrapper, backendKind = '', pipe] = process.argv.slice(-3)
// Otherwise `ps` would show the code, which is an argument.
process.title = GUARDIAN
if (pipe) process.getBuiltinModule('node:net').createServer().listen(pipe)
let unread = ''
let signal: NodeJS.Signals = 'SIGTERM'
const tree = new Tree(Number(wrapper))
const countdown = new Countdown(clocksOf(backendKind), {
  ask: () => tree.signal(signal),
  kill: () => void tree.kill(),
})

// A service manager signals every process of a service, also the guardian. The guardian exits only when it is no longer needed.
for (const each of ['SIGTERM', 'SIGINT', 'SIGHUP', 'SIGQUIT', 'SIGUSR1', 'SIGUSR2'] as const)
  process.on(each, () => {})
// In some sandboxes, Node may not ask what kind of socket this is. Then it has an empty stream, as if the wrapper were dead.
const isUnknown = process.stdin.constructor.name === 'Readable'
const input: NodeJS.ReadableStream = isUnknown ? createReadStream('', { fd: 0 }) : process.stdin
input.setEncoding('utf8')
input.on('data', (text: string) => {
  unread += text
  const lines = unread.split('\n')
  unread = lines.pop() ?? ''
  for (const line of lines) hear(JSON.parse(line) as Orders)
  countdown.run()
})
input.on('end', () => void wrapperDied())
input.on('error', () => void wrapperDied())

function hear({ askAt, killAt, child, isDone, ...orders }: Orders): void {
  if (isDone) leave()
  if (child) tree.plant(child)
  signal = orders.signal
  countdown.set({ askAt: askAt + Math.min(AFTER_WRAPPER_MS, (killAt - askAt) / 4), killAt })
}

async function wrapperDied(): Promise<void> {
  countdown.stop()
  await tree.kill()
  leave()
}

function leave(): never {
  try {
    // Close the socket now. The kernel would close it later, when it cleans up this process, and a waiter may be waiting for that.
    closeSync(LIFELINE)
  } catch {
    // Only `file:` passes this descriptor.
  }
  process.exit()
}
