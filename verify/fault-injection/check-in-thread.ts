/**
 * Checks a history in a worker thread. A long history takes over a minute, and the main thread must
 * meanwhile serve the proxies and registers of concurrent tests.
 */
import { once } from 'node:events'
import { Worker, parentPort, workerData } from 'node:worker_threads'
import type { CheckOptions } from '../../harness/history/checkers/index.ts'
import { check } from '../../harness/history/checkers/index.ts'
import type { Event, History, Violation } from '../../harness/history/history.ts'
import { buildHistory } from '../../harness/history/history.ts'
import type { PorcupineResult } from '../operations.ts'
import { checkWithPorcupine } from '../operations.ts'

interface CheckRequest {
  readonly events: readonly Event[]
  readonly options: CheckOptions
  readonly usesPorcupine: boolean | undefined
}

interface CheckResult {
  /** Cloned together with the violations, so that they refer to the same event objects. */
  readonly history: History
  readonly violations: readonly Violation[]
  /** Missing unless Porcupine was requested and Go is installed. */
  readonly porcupine: PorcupineResult | undefined
}

/** Runs all checkers without blocking the event loop. Rejects if a checker throws. */
export async function checkInThread(checkRequest: CheckRequest): Promise<CheckResult> {
  const thread = new Worker(new URL(import.meta.url), {
    workerData: { checkRequest },
    execArgv: ['--experimental-strip-types', '--disable-warning=ExperimentalWarning'],
  })
  const [result] = (await once(thread, 'message')) as [CheckResult]
  return result
}

function runCheckers({ events, options, usesPorcupine }: CheckRequest): CheckResult {
  const history = buildHistory(events)
  const violations = check(history, options)
  return { history, violations, porcupine: usesPorcupine ? checkWithPorcupine(history) : undefined }
}

const request = (workerData as { readonly checkRequest?: CheckRequest } | null)?.checkRequest
// oxlint-disable-next-line unicorn/require-post-message-target-origin -- not a browser window
if (request) parentPort?.postMessage(runCheckers(request))
