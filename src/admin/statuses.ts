/** The statuses of locks and jobs. This module has no imports, so that a browser can load it. */

export interface StatusInfo {
  readonly label: string
  /** Anything but `normal` needs an operator's attention. */
  readonly severity: 'critical' | 'warning' | 'normal'
  /** What is known, and for a problem the next step. */
  readonly explanation: string
}

export type Status =
  | 'unreadable'
  | 'not-renewing'
  | 'deadlock'
  | 'overdue'
  | 'missed'
  | 'failing'
  | 'long-hold'
  | 'slow-holder'
  | 'overloaded'
  | 'long-wait'
  | 'mixed-limits'
  | 'running'
  | 'leading'
  | 'held'
  | 'detached'
  | 'ending'
  | 'paused'
  | 'idle'
  | 'free'

/** The outcome of removing a waiter, which may hold the lock by now, or have left the queue. */
export type WaiterRemoval = 'removed' | 'holding' | 'missing'

export const FORCE_RELEASE_RISK =
  'A forced release does not stop the work, which may continue to write. Only a resource that checks fencing tokens rejects those writes.'

/** The two steps that free a lock whose holder may hang. */
export const RELEASE_STEPS: Readonly<Record<'request' | 'force', string>> = {
  request: 'First, request a release. The holder must listen for that, as holdfast run does.',
  force: `If the holder hangs and ignores the request, restart its process or force the release. ${FORCE_RELEASE_RISK}`,
}

const LONG_WAIT =
  'A caller has waited for over half of its wait limit (or a minute, if it has none)'

/** Describes each status. If several apply, the first one in this table wins. */
export const STATUSES: Readonly<Record<Status, StatusInfo>> = {
  unreadable: {
    label: 'Unreadable',
    severity: 'critical',
    explanation: 'The record of this lock cannot be read. Check the error for the cause.',
  },
  'not-renewing': {
    label: 'Not renewing',
    severity: 'critical',
    explanation:
      'A holder has missed a renewal. Wait for its lease to expire, or force-release the lock if its process is gone.',
  },
  deadlock: {
    label: 'Deadlock',
    severity: 'critical',
    explanation:
      'A holder waits for its own lock, directly or through other holders. If it awaits that call, remove one of the waiters that form the cycle, which holdfast show marks. Acquire each lock only once, and in the same order everywhere.',
  },
  overdue: {
    label: 'Overdue',
    severity: 'critical',
    explanation:
      "A run has taken over 90% of its job's period, and no other run can start until it ends. Stop it if it hangs. If it is only slow, run the job less often.",
  },
  missed: {
    label: 'Missed',
    severity: 'critical',
    explanation:
      'No process has started a run that is due. Check that a replica or an external scheduler starts the job. If it no longer exists, remove it with holdfast job remove.',
  },
  failing: {
    label: 'Failing',
    severity: 'critical',
    explanation:
      'The latest attempt to do the work has failed. Check the log of the process that ran it.',
  },
  'long-hold': {
    label: 'Long hold',
    severity: 'warning',
    explanation:
      "Held for over a minute, with no maxHold. The holder still renews its lease, but its work may hang or lack a release(). Search the holder's log for HOLDFAST_LONG_HOLD.",
  },
  'slow-holder': {
    label: 'Slow holder',
    severity: 'warning',
    explanation: `${LONG_WAIT}, mostly behind the same holder. Check whether that holder's work hangs.`,
  },
  overloaded: {
    label: 'Overloaded',
    severity: 'warning',
    explanation: `${LONG_WAIT}. The queue is long, and the lock has just changed hands. If this status persists, and its holders are not waiting for another lock, there are too many callers: shorten the work, split the lock into more names, or shed load with maxWaiters.`,
  },
  'long-wait': {
    label: 'Long wait',
    severity: 'warning',
    explanation: `${LONG_WAIT}. Either a holder is slow, or there are too many callers. If the holder stays the same, check its work. If it keeps changing, reduce the load.`,
  },
  'mixed-limits': {
    label: 'Mixed limits',
    severity: 'warning',
    explanation:
      'Clients use this semaphore with different limits. Unless a deploy is changing the limit, set the same one everywhere.',
  },
  running: { label: 'Running', severity: 'normal', explanation: 'A process is running this job.' },
  leading: { label: 'Leading', severity: 'normal', explanation: 'This election has a leader.' },
  held: { label: 'Held', severity: 'normal', explanation: 'This lock has a holder.' },
  detached: {
    label: 'Detached',
    severity: 'normal',
    explanation: 'No process renews this lease automatically, or receives release requests.',
  },
  ending: {
    label: 'Ending',
    severity: 'normal',
    explanation: 'The lease has ended, and blocks other clients while its holder stops.',
  },
  paused: {
    label: 'Paused',
    severity: 'normal',
    explanation: 'No scheduled run starts until an operator resumes this job.',
  },
  idle: { label: 'Idle', severity: 'normal', explanation: 'This job waits for its next run.' },
  free: { label: 'Free', severity: 'normal', explanation: 'This lock has no holder.' },
}

const STATUS_ORDER = Object.keys(STATUSES)

/** Sorts the most severe status first. */
export function compareStatuses(a: Status, b: Status): number {
  return STATUS_ORDER.indexOf(a) - STATUS_ORDER.indexOf(b)
}

export function getWorseStatus(status: Status, other: Status = status): Status {
  return compareStatuses(other, status) < 0 ? other : status
}

export function needsAttention(status: Status): boolean {
  return STATUSES[status].severity !== 'normal'
}
