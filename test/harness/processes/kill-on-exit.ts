/** Kills servers and workers if the process that started them exits early. */

import type { ChildProcess } from 'node:child_process'

const running = new Map<ChildProcess, NodeJS.Signals>()
process.once('exit', killChildren)

/** Sends `signal` to `child` when this process exits. */
export function killOnExit(child: ChildProcess, signal: NodeJS.Signals = 'SIGKILL'): void {
  running.set(child, signal)
  child.once('exit', () => running.delete(child))
}

/** Kills all registered children now. A child that hangs would keep this process from exiting. */
export function killChildren(): void {
  for (const [child, signal] of running) child.kill(signal)
}
