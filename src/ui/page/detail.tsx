/** The detail panel of one lock or job: advice, holders, waiters and previous holders. */
import type { JSX } from 'preact'
import { formatCount, formatElapsed, formatPermits, formatPermitUsage } from '../../util/format.ts'
import type { LockDetail as Lock, PageParticipant, LockDisplayState } from '../api-types.ts'
import { JobDetail } from './job-detail.tsx'
import {
  StateIcon,
  LockLink,
  LockName,
  formatTime,
  closeDetailPanel,
  serverNow,
  page,
  post,
  getFeedback,
  showFeedback,
} from './state.tsx'
import { ProcessName } from './track.tsx'

/** The advice that the detail panel gives the operator for each lock state. */
const ADVICE: Readonly<Record<LockDisplayState, string>> = {
  stuck: '',
  deadlock: 'Request a release from one of the holders.',
  unreadable: '',
  overdue:
    'If the run hangs, request a release, or force-release the lock. The option maxHold, or --max-hold, limits future runs.',
  slow: 'The holder is renewing its lease, so it is alive. Find out what it is doing, or request a release.',
  blocked: 'Inspect the blocking lock first.',
  held: 'Nothing is wrong: the holder is renewing its lease.',
  free: 'The lock is free.',
}

/** Replaces `ADVICE` for a detached lease, which has no process that an operator could ask. */
const DETACHED_ADVICE =
  'No process renews this lease automatically or receives release requests. It ends when it expires, or is released with its token.'

/** Replaces `ADVICE` for a holder whose lease has ended. */
const RETAINED_ADVICE =
  'The lease has ended, but blocks others until its holder has had time to stop, or has ended its transaction.'

function getAdvice({ state, holders: [holder] }: Lock): string {
  if (holder?.retained) return RETAINED_ADVICE
  return holder?.isDetached ? DETACHED_ADVICE : ADVICE[state]
}

const REQUEST_RELEASE_HELP = 'Request a release. The holder may finish its work first:'
const FORCE_RELEASE_RETAINED_HELP = 'If its process has stopped, force-release the lock:'
const FORCE_RELEASE_HELP =
  'Force-release the lock. If the process is still running, it may write until its next renewal:'
const FORCE_RELEASE_DETACHED_HELP =
  'If the lease was abandoned, force-release the lock. The owner of its token is not notified:'

/** Explains the participant's `releaseCommand`. */
function getReleaseHelp({ retained, isDetached, sinceRenewalMs }: PageParticipant): string {
  if (retained) return FORCE_RELEASE_RETAINED_HELP
  if (isDetached) return FORCE_RELEASE_DETACHED_HELP
  return sinceRenewalMs === undefined ? REQUEST_RELEASE_HELP : FORCE_RELEASE_HELP
}

async function submitRelease(
  { key, name, kind }: Lock,
  { displayName, fencingToken }: PageParticipant,
  isRequest: boolean,
): Promise<void> {
  const at = serverNow()
  showFeedback(fencingToken, () =>
    isRequest
      ? `Requested ${formatElapsed(serverNow() - at)} ago. The holder may finish its work first.`
      : `Force-releasing ${name} from ${displayName}…`,
  )
  const params = {
    name: key.slice(kind.length + 1),
    kind,
    fencingToken,
    request: String(isRequest),
  }
  try {
    const response = await post('release', params)
    const reason = response.ok
      ? `its holder ${isRequest ? 'did not respond within 10 s' : 'no longer held it'}`
      : await response.text()
    const isReleased = response.ok && ((await response.json()) as { released: boolean }).released
    showFeedback(
      fencingToken,
      isReleased
        ? `${displayName} no longer holds ${name}.`
        : `${name} was not released: ${reason}.`,
    )
  } catch {
    showFeedback(
      fencingToken,
      `${name} may or may not have been released: the dashboard is not responding.`,
    )
  }
  page.changed(true)
}

/** The result of a button's action, in a live region for screen readers. */
function Feedback({ feedbackKey }: { readonly feedbackKey: string }): JSX.Element {
  return (
    <p class="answer" role="status">
      {getFeedback(feedbackKey)}
    </p>
  )
}

interface CopyableCommandProps {
  readonly description: string
  readonly text: string | undefined
  readonly feedbackKey: string
}

function CopyableCommand({
  description,
  text,
  feedbackKey,
}: CopyableCommandProps): JSX.Element | null {
  if (text === undefined) return null
  const copy = async ({ currentTarget }: Event): Promise<void> => {
    getSelection()?.selectAllChildren((currentTarget as HTMLElement).previousElementSibling!)
    try {
      await navigator.clipboard.writeText(text)
      showFeedback(feedbackKey, 'Copied.')
    } catch {
      // Browsers allow clipboard access only on localhost or over HTTPS.
      showFeedback(
        feedbackKey,
        'The browser does not allow copying. The command is selected, so press Ctrl+C.',
      )
    }
  }
  return (
    <>
      <p class="does">{description}</p>
      <p class="command">
        <code>
          {text.split(' ').map((word, index) => (
            <span key={index}>{word} </span>
          ))}
        </code>
        <button type="button" class="chip" onClick={(event) => void copy(event)}>
          Copy
        </button>
      </p>
    </>
  )
}

function Meter({ share }: { readonly share: number }): JSX.Element {
  return (
    <span class="meter" aria-hidden="true">
      <i style={{ width: `${100 * Math.min(1, Math.max(0, share))}%` }} />
    </span>
  )
}

interface HolderProps {
  readonly lock: Lock
  readonly participant: PageParticipant
  readonly allowsRelease: boolean
}

function Holder({ lock, participant, allowsRelease }: HolderProps): JSX.Element {
  const {
    displayName,
    user,
    fencingToken,
    since,
    waitedMs,
    expiresAt,
    ttlMs,
    sinceRenewalMs,
    livenessCommand,
    retained,
    isForeign,
    isDetached,
  } = participant
  const id = `take-${fencingToken}`
  const remainingMs = expiresAt - serverNow()
  // A holder that is not renewing would not receive a release request, so the panel offers only a
  // force release for it.
  const hasMissedRenewal = sinceRenewalMs !== undefined
  const remaining = formatElapsed(remainingMs)
  const leaseText = isDetached ? `detached, expires in ${remaining}` : `${remaining} left`
  const permits = formatPermits(participant)
  const facts = {
    [isDetached ? 'Acquired by' : 'Process']: displayName,
    ...(user && { User: user }),
    [isForeign ? 'First seen' : 'Since']:
      `${formatTime(since)}${waitedMs > 1000 ? `, after waiting ${formatElapsed(waitedMs)}` : ''}`,
    ...(permits && { Permits: permits }),
    // The holder of a plain Redis key has none.
    ...(fencingToken !== '0' && { 'Fencing token': fencingToken }),
  }
  return (
    <section>
      <h3>
        Held <small>for {formatElapsed(serverNow() - since)}</small>
      </h3>
      <div class={hasMissedRenewal ? 'lease late' : 'lease'}>
        <Meter share={remainingMs / ttlMs} />
        {remainingMs > 0 ? leaseText : 'ended'}
      </div>
      <dl>
        {Object.entries(facts).map(([name, fact]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>
              <bdi>{fact}</bdi>
            </dd>
          </div>
        ))}
      </dl>
      {hasMissedRenewal && (
        <CopyableCommand
          description="Check whether the process is still running:"
          text={livenessCommand}
          feedbackKey={fencingToken}
        />
      )}
      {isForeign && (
        <p class="does">This is a client of another library, which holdfast cannot release.</p>
      )}
      {allowsRelease && !isForeign ? (
        <p class="acts">
          {!hasMissedRenewal && !retained && !isDetached && (
            <button type="button" onClick={() => void submitRelease(lock, participant, true)}>
              Request release
            </button>
          )}
          <button
            type="button"
            class="bad"
            onClick={() => (document.getElementById(id) as HTMLDialogElement).showModal()}
          >
            Force release…
          </button>
        </p>
      ) : (
        <CopyableCommand
          description={getReleaseHelp(participant)}
          text={participant.releaseCommand}
          feedbackKey={fencingToken}
        />
      )}
      <Feedback feedbackKey={fencingToken} />
      <dialog id={id} aria-labelledby={`${id}-title`}>
        <h2 id={`${id}-title`}>Force-release {lock.name}?</h2>
        <p>
          {isDetached
            ? `${displayName} acquired it as a detached lease. The owner of its token is not notified, and may continue to write.`
            : `${displayName} holds it. If that process is still running, it may continue to write until its next renewal.`}{' '}
          Only a resource that checks fencing token {fencingToken} rejects those writes.
        </p>
        <form method="dialog" class="acts">
          <button type="submit">Cancel</button>
          <button
            type="submit"
            class="bad"
            onClick={() => void submitRelease(lock, participant, false)}
          >
            Force-release the lock
          </button>
        </form>
      </dialog>
    </section>
  )
}

interface DetailProps extends Omit<HolderProps, 'participant'> {
  /** Whether the data is stale, in which case no advice is shown. */
  readonly isStale: boolean
}

/** Focuses the panel when it opens, so that keyboard navigation continues there. */
const focusPanel = (details: HTMLElement | null): void => details?.focus({ preventScroll: true })

export function Detail({ lock, allowsRelease, isStale }: DetailProps): JSX.Element {
  const {
    name,
    state,
    alert,
    holders,
    waiters,
    waiterCount,
    candidateCount,
    otherLocks,
    pastHolds,
    job,
  } = lock
  const more = waiterCount + candidateCount - waiters.length
  const longest = Math.max(1, ...waiters.map(({ since }) => serverNow() - since))
  return (
    <aside aria-label={name} tabIndex={-1} ref={focusPanel}>
      <div class="head">
        <h2>
          <LockName text={name} />
        </h2>
        <button type="button" class="chip" onClick={closeDetailPanel}>
          Close
        </button>
      </div>
      {/* A free or healthy lock says nothing about its job, which may be failing. */}
      {!isStale && (!job || alert) && (
        <p class={`say ${state}`}>
          {alert && <b>{`${alert.subject} ${alert.summary} `}</b>}
          {alert?.details} {getAdvice(lock)}
        </p>
      )}
      {job && <JobDetail job={job} allowsChanges={allowsRelease} />}
      {lock.limits.length > 0 && <p class="does">{formatPermitUsage(lock)}</p>}
      {holders.every(({ fencingToken }) => fencingToken !== page.feedback.to) && (
        <Feedback feedbackKey={page.feedback.to} />
      )}
      {holders.map((participant) => (
        <Holder
          key={participant.fencingToken}
          lock={lock}
          participant={participant}
          allowsRelease={allowsRelease}
        />
      ))}
      {otherLocks.length > 0 && (
        <section>
          <h3>
            Also held by this process <small>{otherLocks.length} more</small>
          </h3>
          <ul>
            {otherLocks.slice(0, 10).map((each) => (
              <li key={each.key}>
                <StateIcon state={each.state} />{' '}
                <LockLink lockKey={each.key}>
                  <LockName text={each.name} />
                </LockLink>
              </li>
            ))}
          </ul>
        </section>
      )}
      {waiterCount + candidateCount > 0 && (
        <section>
          <h3>
            {waiterCount > 0 ? 'Waiting' : 'On standby'}{' '}
            <small>
              {formatCount(waiterCount + candidateCount)}
              {lock.mayHaveMoreWaiters && '+'}
            </small>
          </h3>
          <ol class="meters">
            {waiters.map(({ fencingToken, displayName, since }) => (
              <li key={fencingToken}>
                <ProcessName text={displayName} />
                <Meter share={(serverNow() - since) / longest} />
                {formatElapsed(serverNow() - since)}
              </li>
            ))}
          </ol>
          {more > 0 && <p>and {formatCount(more)} more</p>}
          {lock.mayHaveMoreWaiters && (
            <p>More callers may be waiting in the local queues of their clients.</p>
          )}
        </section>
      )}
      {pastHolds.length > 0 && (
        <section>
          <h3>Earlier holders</h3>
          <table>
            <thead>
              <tr>
                {['Since', 'Holder', 'Held', 'Waited', 'End'].map((column) => (
                  <th key={column} scope="col">
                    {column}
                  </th>
                ))}
              </tr>
            </thead>
            <tbody>
              {pastHolds.map(({ from, to, owner, waitedMs, end }) => (
                <tr key={`${from} ${owner}`}>
                  <td>{formatTime(from)}</td>
                  <td>
                    <bdi>{owner}</bdi>
                  </td>
                  <td>{formatElapsed(to - from)}</td>
                  <td>{formatElapsed(waitedMs)}</td>
                  <td class={end === 'lost' ? 'bad' : ''}>{end}</td>
                </tr>
              ))}
            </tbody>
          </table>
        </section>
      )}
    </aside>
  )
}
