/**
 * Worker processes that a test can start, pause, resume and kill.
 *
 * `worker.evaluate(async ({ locks }) => ...)` runs a function in the worker, so that a test
 * contains both the work and its expected result. The function is sent as source text: it can use
 * its two parameters and Node's globals, but no variables from enclosing scopes.
 */

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { onTestFinished } from 'vitest'
import type { ConnectOptions } from '../../../src/index.ts'
import { WorkerProcess } from '../../harness/processes/worker-process.ts'
import type { WorkerSetup, WorkerContext } from './worker.ts'

const ROOT = fileURLToPath(new URL('../../..', import.meta.url))

export interface WorkerOptions {
  /** A command prefix for the worker, such as `['unshare', '-n']`. */
  readonly commandPrefix?: readonly string[]
  /** Arguments of Node. */
  readonly nodeArgs?: readonly string[]
  readonly env?: NodeJS.ProcessEnv
  /** The folder of another version of holdfast. */
  readonly root?: string
  /** See `WorkerProcessOptions.hasOwnSession`. */
  readonly hasOwnSession?: boolean
}

export class Worker extends WorkerProcess {
  constructor(
    setup: WorkerSetup,
    { commandPrefix = [], nodeArgs = [], env, root = ROOT, hasOwnSession }: WorkerOptions,
  ) {
    const program = join(root, 'test/harness/helpers/worker.ts')
    const argv = [
      ...commandPrefix,
      process.execPath,
      '--no-warnings',
      ...nodeArgs,
      program,
      JSON.stringify(setup),
    ]
    super({ name: 'a worker', argv, env, hasOwnSession }, () => {})
  }

  /**
   * Runs `fn` in the worker with the argument `arg`. The argument and the result are sent as
   * JSON, with fencing tokens as numbers.
   */
  evaluate<T>(fn: (context: WorkerContext) => T | Promise<T>): Promise<T>
  evaluate<T, W>(fn: (context: WorkerContext, arg: W) => T | Promise<T>, arg: W): Promise<T>
  evaluate(fn: (context: WorkerContext, arg: never) => unknown, arg?: unknown): Promise<unknown> {
    return this.call(fn.toString(), arg)
  }
}

/** Starts a worker that connects to `url`. It is killed when the test finishes. */
export async function startWorker(
  url: string,
  options: Omit<ConnectOptions, 'runtime'> = {},
  workerOptions: WorkerOptions = {},
): Promise<Worker> {
  const worker = new Worker({ url, options }, workerOptions)
  onTestFinished(() => worker.kill())
  await worker.ready
  return worker
}

export function startWorkers(
  count: number,
  ...args: Parameters<typeof startWorker>
): Promise<Worker[]> {
  return Promise.all(Array.from({ length: count }, () => startWorker(...args)))
}

/** Creates a directory that is removed when the test finishes. */
export function createTempDirectory(): string {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-'))
  onTestFinished(() => rmSync(directory, { recursive: true, force: true }))
  return directory
}
