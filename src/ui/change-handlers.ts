/**
 * The endpoints that change a lock or a job. Their parameters are in the query string, because many
 * frameworks consume the body first.
 */

import { type Admin, isHolder, removeWaiter } from '../admin/admin.ts'
import { QUEUE_KINDS, type QueueKind } from '../core/request/lock-types.ts'
import { ArgumentTypeError } from '../errors/errors.ts'
import { type ChangeOutcome, JOB_ACTIONS } from './api-types.ts'
import type { SnapshotSource } from './snapshot-source.ts'

type Parameters = Readonly<Record<string, string | undefined>>
type ChangeHandler = (
  admin: Admin,
  source: SnapshotSource,
  parameters: Parameters,
) => Promise<ChangeOutcome>

interface Target {
  readonly name: string
  readonly kind: QueueKind
  readonly fencingToken: bigint
}

export const CHANGE_HANDLERS: ReadonlyMap<string, ChangeHandler> = new Map([
  ['release', handleRelease],
  ['remove-waiter', handleWaiterRemoval],
  ['job-action', handleJobAction],
])

async function handleJobAction(
  admin: Admin,
  source: SnapshotSource,
  { name = '', reason, action: given }: Parameters,
): Promise<ChangeOutcome> {
  const action = JOB_ACTIONS.find((each) => each === given)
  if (!action) throw new ArgumentTypeError('A job needs name, and action=pause, resume or trigger.')
  const result =
    action === 'resume'
      ? await admin.resumeJob(name)
      : await admin[`${action}Job`](name, { reason, operator: 'a dashboard user' })
  await source.rereadJob(name)
  return result === false ? 'needless' : 'done'
}

async function handleRelease(
  admin: Admin,
  source: SnapshotSource,
  parameters: Parameters,
): Promise<ChangeOutcome> {
  const target = parseTarget(parameters)
  const { request } = parameters
  // Only an explicit `request=false` forces the release.
  if (request !== 'true' && request !== 'false')
    throw new ArgumentTypeError('A release needs request=true or false.')
  const outcome = await (request === 'true' ? requestRelease : forceRelease)(admin, target)
  await source.rereadLock(target.name, target.kind)
  return outcome
}

async function requestRelease(admin: Admin, target: Target): Promise<ChangeOutcome> {
  const { name, kind, fencingToken } = target
  if (await admin.requestRelease(name, { kind, fencingToken, wait: '10s' })) return 'done'
  // The result is also `false` if the hold had ended before, or if the server has stopped replying.
  return (await isHolder(admin, target, fencingToken)) ? 'holding' : 'needless'
}

async function forceRelease(admin: Admin, target: Target): Promise<ChangeOutcome> {
  const { name, kind, fencingToken } = target
  return (await admin.forceRelease(name, fencingToken, { kind })) ? 'done' : 'needless'
}

/** Leaves the update to the next listing: a reading of one lock would hide a remaining deadlock. */
async function handleWaiterRemoval(
  admin: Admin,
  _source: SnapshotSource,
  parameters: Parameters,
): Promise<ChangeOutcome> {
  const target = parseTarget(parameters)
  const removal = await removeWaiter(admin, target, target.fencingToken)
  return ({ removed: 'done', holding: 'holding', missing: 'needless' } as const)[removal]
}

/** Returns the holder or waiter that a request names. */
function parseTarget({ name = '', fencingToken = '', kind: given }: Parameters): Target {
  const kind = QUEUE_KINDS.find((each) => each === given)
  if (!kind || !/^\d{1,20}$/.test(fencingToken))
    throw new ArgumentTypeError('A change to a lock needs name, kind and fencingToken.')
  return { name, kind, fencingToken: BigInt(fencingToken) }
}
