/**
 * A signal to the process group, such as Ctrl-C, can end a subprocess before this process has
 * handled the same signal. The kernel may deliver it to any thread, and that thread may not be
 * scheduled until the event loop has already reported the exit of the subprocess.
 */
import { nextLoopIteration } from './next-tick.ts'
import { sleepUnlessClockIsFake } from './runtime.ts'

/** Several time slices of the scheduler. No API reports a signal whose handler has yet to run. */
const SIGNAL_DELIVERY_MS = 50

/** Gives a signal that has already been sent to this process time to reach its listeners. */
export async function waitForPendingSignals(): Promise<void> {
  await sleepUnlessClockIsFake(SIGNAL_DELIVERY_MS)
  await pollForSignals()
}

/** Waits until the event loop has polled for I/O, which is when it calls signal listeners. */
export function pollForSignals(): Promise<void> {
  return new Promise((resolve) => nextLoopIteration(() => nextLoopIteration(resolve)))
}
