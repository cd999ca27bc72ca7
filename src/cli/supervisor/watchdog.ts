/**
 * The watchdog process. It terminates the command if the supervisor (the `holdfast run` or
 * `holdfast lead` process) is stopped or killed.
 *
 * The watchdog runs in its own session, so signals to the supervisor's process group or terminal do
 * not reach it. It reads deadlines from a pipe as JSON lines, and enforces them. EOF before the
 * command is done means that the supervisor has died, and the process tree is killed immediately.
 *
 * With the `file:` backend, the watchdog inherits the holder's liveness socket as descriptor 3. The
 * kernel refuses connections only after every process with that socket has exited, so a dead
 * supervisor's lock stays held until the watchdog is done. Windows cannot inherit sockets. There
 * the watchdog listens on its own named pipe, which clients probe once the supervisor's is gone.
 *
 * EOF cannot race with the command's spawn. A forked child holds a copy of the pipe's write end
 * until it calls exec, so at EOF any command already exists and has its marker descriptor
 * (`DESCENDANT_MARKER_FD`, which is inherited and identifies the processes of one supervisor).
 */

import { closeSync, createReadStream } from 'node:fs'
import { selectLeaseClocks } from '../../runtime/lease-clock.ts'
import { KillTimer, machineClocks } from './kill-timer.ts'
import { ProcessTree } from './process-tree.ts'
import { WATCHDOG_TITLE } from './processes.ts'
import type { WatchdogState } from './watchdog-client.ts'

const LOCK_LIVENESS_FD = 3
/**
 * How long after the supervisor's deadline the watchdog sends the termination signal, capped at a
 * quarter of the grace period. The delay avoids a duplicate signal when the supervisor is merely
 * slow; many programs skip graceful shutdown on a second one.
 */
const SIGNAL_DELAY_MS = 1000

// Take the arguments from the end, because Deno inserts a file name before them.
const [supervisorPid, pausesDuringSuspend, pipe] = process.argv.slice(-3)
// Without a title, `ps` would show the source code, which is passed as an argument.
process.title = WATCHDOG_TITLE
if (pipe) process.getBuiltinModule('node:net').createServer().listen(pipe)
let partialLine = ''
let stopSignal: NodeJS.Signals = 'SIGTERM'
const processTree = new ProcessTree(Number(supervisorPid))
const killTimer = new KillTimer(selectLeaseClocks(machineClocks, pausesDuringSuspend === 'true'), {
  terminate: () => processTree.sendSignal(stopSignal),
  kill: () => void processTree.kill(),
})

// Ignore signals that a service manager broadcasts. The watchdog must outlive the command.
for (const each of ['SIGTERM', 'SIGINT', 'SIGHUP', 'SIGQUIT', 'SIGUSR1', 'SIGUSR2'] as const)
  process.on(each, () => {})
// Some sandboxes prevent Node from detecting the type of stdin. Node then substitutes an empty
// stream, whose EOF would look like the supervisor's death, so read the descriptor directly.
const isStdinStub = process.stdin.constructor.name === 'Readable'
const supervisorInput: NodeJS.ReadableStream = isStdinStub
  ? createReadStream('', { fd: 0 })
  : process.stdin
supervisorInput.setEncoding('utf8')
supervisorInput.on('data', (chunk: string) => {
  partialLine += chunk
  const lines = partialLine.split('\n')
  partialLine = lines.pop() ?? ''
  for (const line of lines) applyState(JSON.parse(line) as WatchdogState)
  killTimer.schedule()
})
supervisorInput.on('end', () => void handleSupervisorDeath())
supervisorInput.on('error', () => void handleSupervisorDeath())

function applyState({ terminateAt, killAt, child, isDone, ...state }: WatchdogState): void {
  if (isDone) exitWatchdog()
  if (child) processTree.addRoot(child)
  stopSignal = state.signal
  killTimer.setDeadline({
    terminateAt: terminateAt + Math.min(SIGNAL_DELAY_MS, (killAt - terminateAt) / 4),
    killAt,
  })
}

async function handleSupervisorDeath(): Promise<void> {
  killTimer.stop()
  await processTree.kill()
  exitWatchdog()
}

function exitWatchdog(): never {
  try {
    // Close the socket by which `file:` clients tell that the holder is alive, so that waiters need
    // not wait for this process to finish exiting.
    closeSync(LOCK_LIVENESS_FD)
  } catch {
    // Only the `file:` backend passes this descriptor.
  }
  process.exit()
}
