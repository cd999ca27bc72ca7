/**
 * Worker processes that a test can start, pause, resume and kill.
 *
 * `worker.do(async ({ locks }) => ...)` runs a function in the worker, so that a test contains both
 * the work and its expected result. The function is sent as source text: it can use its two
 * parameters and Node's globals, but no variables from enclosing scopes.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { onTestFinished } from 'vitest'
import type { ConnectOptions } from '../../src/index.ts'
import { WorkerProcess } from '../../harness/processes/worker-process.ts'
import type { Setup, Stage } from './worker.ts'
import { STRIP_TYPES } from './strip-types.ts'

const ROOT = fileURLToPath(new URL('../..', import.meta.url))

export interface WorkerOptions {
  /** A command prefix for the worker, such as `['unshare', '-n']`. */
  readonly under?: readonly string[]
  /** Arguments of Node. */
  readonly node?: readonly string[]
  readonly env?: NodeJS.ProcessEnv
  /** The folder of another version of holdfast. */
  readonly root?: string
}

export class Worker extends WorkerProcess {
  constructor(setup: Setup, { under = [], node = [], env, root = ROOT }: WorkerOptions) {
    const program = join(root, 'test/helpers/worker.ts')
    const line = [
      ...under,
      process.execPath,
      '--no-warnings',
      ...STRIP_TYPES,
      ...node,
      program,
      JSON.stringify(setup),
    ]
    super({ name: 'a worker', line, env }, () => {})
  }

  /**
   * Runs `act` in the worker with the argument `word`. The argument and the result are sent as
   * JSON, with fencing tokens as numbers.
   */
  do<T>(act: (stage: Stage) => T | Promise<T>): Promise<T>
  do<T, W>(act: (stage: Stage, word: W) => T | Promise<T>, word: W): Promise<T>
  do(act: (stage: Stage, word: never) => unknown, word?: unknown): Promise<unknown> {
    return this.ask(act.toString(), word)
  }
}

/** Starts a worker that connects to `url`. It is killed when the test finishes. */
export async function startWorker(
  url: string,
  options: Omit<ConnectOptions, 'runtime'> = {},
  conditions: WorkerOptions = {},
): Promise<Worker> {
  const worker = new Worker({ url, options }, conditions)
  onTestFinished(() => worker.kill())
  await worker.ready
  return worker
}

export function startWorkers(
  count: number,
  ...where: Parameters<typeof startWorker>
): Promise<Worker[]> {
  return Promise.all(Array.from({ length: count }, () => startWorker(...where)))
}

/** Creates a directory that is removed when the test finishes. */
export function temporaryDirectory(): string {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-'))
  onTestFinished(() => rmSync(directory, { recursive: true, force: true }))
  return directory
}
