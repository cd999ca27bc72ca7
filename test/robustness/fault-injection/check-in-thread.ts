/**
 * Checks a history in a worker thread. A long history takes many seconds, and the main thread must
 * meanwhile serve the proxies and registers of concurrent tests.
 */

import { once } from 'node:events'
import { Worker, parentPort, workerData } from 'node:worker_threads'
import { exclusion } from '../../harness/history/checkers/exclusion.ts'
import { check, type CheckOptions } from '../../harness/history/checkers/index.ts'
import {
  buildHistory,
  type Event,
  type History,
  type Violation,
} from '../../harness/history/history.ts'
import { checkWithPorcupine, type PorcupineResult } from '../operations.ts'
import { PLAIN_PROCESS } from './plain-client.ts'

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
    execArgv: [],
  })
  const [result] = (await once(thread, 'message')) as [CheckResult]
  return result
}

function runCheckers({ events, options, usesPorcupine }: CheckRequest): CheckResult {
  const history = buildHistory(events)
  // A plain client has no fencing tokens and no place in the queue, so only exclusion applies.
  const hasPlainClient = events.some(isOfPlainClient)
  const ofWorkers = hasPlainClient
    ? buildHistory(events.filter((event) => !isOfPlainClient(event)))
    : history
  const overlaps = hasPlainClient
    ? exclusion(history).filter((overlap) => overlap.events.some(isOfPlainClient))
    : []
  return {
    history,
    violations: [...overlaps, ...check(ofWorkers, options)],
    porcupine: usesPorcupine ? checkWithPorcupine(ofWorkers) : undefined,
  }
}

function isOfPlainClient({ process }: Event): boolean {
  return process === PLAIN_PROCESS
}

const request = (workerData as { readonly checkRequest?: CheckRequest } | null)?.checkRequest
// oxlint-disable-next-line unicorn/require-post-message-target-origin -- not a browser window
if (request) parentPort?.postMessage(runCheckers(request))
