/** Follows an operator's trigger to the attempt that serves it. */

import { FAIL_FAST } from '../core/dispatch/retrier.ts'
import { pollQueueSnapshots } from '../core/inspect.ts'
import { isPermanentError } from '../errors/backoff.ts'
import type { LockClientDependencies } from '../primitives/lockable.ts'
import { findAttemptOfTrigger, selectPendingTriggers } from './history.ts'
import { JobLog } from './log.ts'
import type { StoredTrigger } from './operations.ts'
import { type AttemptRecord, isAttempt, type JobRecord } from './records.ts'
import { readHolder } from './status.ts'

/**
 * - `pending`: no attempt has started.
 * - `gone`: the log has neither the trigger nor its attempt, as after a pause or a removal.
 * - `crashed`: the attempt has lost its lock without an outcome.
 */
export type TriggerProgress =
  | { readonly stage: 'pending' | 'gone'; readonly attempt?: undefined }
  | { readonly stage: AttemptStage; readonly attempt: AttemptRecord }

type AttemptStage = 'started' | 'succeeded' | 'failed' | 'crashed'

/** Yields the progress of a trigger once a second, until `signal` aborts. Outlasts an outage. */
export async function* followTrigger(
  dependencies: LockClientDependencies,
  name: string,
  trigger: StoredTrigger,
  signal: AbortSignal | undefined,
): AsyncGenerator<TriggerProgress> {
  const log = new JobLog(dependencies, name)
  const confirm = async ({ attempt }: TriggerProgress): Promise<TriggerProgress> => {
    const holder = await readHolder(dependencies, name, FAIL_FAST)
    if (attempt && String(holder?.fencingToken) === attempt.runId)
      return { stage: 'started', attempt }
    // A poll may be stale, and an attempt records its outcome before it releases the lock.
    const { records } = await log.readConsistently(FAIL_FAST)
    const progress = findProgress(records, trigger)
    if (attempt && progress.attempt?.id === attempt.id) return { stage: 'crashed', attempt }
    // A removal deletes the record of a start, while the run goes on and will record its outcome.
    const isRunning = holder && holder.fencingToken > trigger.lastRunId
    const mayEnd =
      progress.stage === 'gone' && isRunning && records.some(({ type }) => type === 'removed')
    return mayEnd ? { stage: 'pending' } : progress
  }
  const onError = (error: unknown): void => {
    if (isPermanentError(error, true)) throw error
  }
  const options = { signal, onError }
  for await (const snapshot of pollQueueSnapshots(
    dependencies.client,
    name,
    log.queueName,
    options,
  )) {
    const polled = findProgress(log.parse(snapshot).records, trigger)
    const isCertain = polled.stage !== 'started' && polled.stage !== 'gone'
    const progress = isCertain ? polled : await confirm(polled).catch(onError)
    if (progress) yield progress
  }
}

function findProgress(records: readonly JobRecord[], trigger: StoredTrigger): TriggerProgress {
  const own = findAttemptOfTrigger(records, trigger.id)
  if (own) return toProgress(own)
  // A later trigger for the latest occurrence replaces an earlier one, and stands in for it.
  const isReplaceable = trigger.type === 'triggered'
  const isPending = selectPendingTriggers(records).some(({ id, type }) =>
    isReplaceable ? type === 'triggered' : id === trigger.id,
  )
  if (isPending) return { stage: 'pending' }
  const other = records
    .filter(isAttempt)
    .findLast(
      (each) => Number(each.runId) > trigger.lastRunId && each.triggerIds?.length && !each.isRerun,
    )
  return isReplaceable && other ? toProgress(other) : { stage: 'gone' }
}

function toProgress(attempt: AttemptRecord): TriggerProgress {
  return { stage: attempt.type as AttemptStage, attempt }
}
