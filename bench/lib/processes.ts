/** The benchmark's worker processes: the parent's handle and the worker's message loop. */

import { Console } from 'node:console'
import { serve } from '../../test/harness/processes/serve.ts'
import { WorkerProcess } from '../../test/harness/processes/worker-process.ts'

/** A worker that takes longer to close its client is killed. */
const CLOSE_TIMEOUT_MS = 10_000

/** The time for a job to reach the workers, which then start it together. */
export const START_DELAY_MS = 50

export class Worker extends WorkerProcess {
  static async start(program: string, args: readonly string[]): Promise<Worker> {
    const worker = new Worker({ name: 'the worker', argv: [program, ...args] }, () => {})
    await worker.ready
    return worker
  }

  /** Closes the worker's client, and waits for its exit. Pending acquisitions do not delay it. */
  async end(): Promise<void> {
    const timer = setTimeout(() => void this.kill(), CLOSE_TIMEOUT_MS)
    // The results are already in, so a worker that has exited or fails to close is no error.
    await this.call('close').catch(() => {})
    await this.waitForExit().catch(() => {})
    clearTimeout(timer)
  }
}

/** Runs in the worker: executes the job that each call names, and replies with its result. */
export function serveJobs(
  jobs: Readonly<Record<string, (options: never) => unknown>>,
  close: () => unknown,
): void {
  // Some libraries log to the console, and stdout carries the replies.
  globalThis.console = new Console(process.stderr)
  serve(
    (job, options) =>
      job === 'close' ? Promise.resolve(close()).then(() => {}) : jobs[job]!(options as never),
    () => false,
  )
}
