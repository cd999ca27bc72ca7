/** The detail panel of one lock, job or election. */

import type { JSX } from 'preact'
import { FORCE_RELEASE_RISK, RELEASE_STEPS, STATUSES } from '../../admin/statuses.ts'
import { escapeControlChars } from '../../util/escape.ts'
import { formatElapsed } from '../../util/format.ts'
import type { DashboardSnapshot, LockRow } from '../api-types.ts'
import {
  type HolderProps,
  ReleaseButtons,
  RemoveWaiterButton,
  type WaiterProps,
} from './actions.tsx'
import { Badge, Command, Facts, Link, RowLink, formatWaiterCount } from './components.tsx'
import { JobDetail } from './job-detail.tsx'
import { closeDetailPanel } from './state.ts'

const REQUEST_HELP = 'Request a release, if the holder listens for that:'
const FORCE_HELP = `Force-release the lock. ${FORCE_RELEASE_RISK}`
const REMOVE_HELP = 'Remove this waiter, and check again before you remove another:'

type Permission = Pick<DashboardSnapshot, 'allowsRelease'>

function ReleaseCommands({ holder }: HolderProps): JSX.Element {
  const { mayHang, canRequestRelease, requestCommand, forceCommand } = holder
  if (!canRequestRelease) return <Command help={FORCE_HELP} command={forceCommand} />
  if (!mayHang) return <Command help={REQUEST_HELP} command={requestCommand} />
  return (
    <>
      <Command help={RELEASE_STEPS.request} command={requestCommand} />
      <Command help={RELEASE_STEPS.force} command={forceCommand} />
    </>
  )
}

function Holder({ lock, holder, allowsRelease }: HolderProps & Permission): JSX.Element {
  const { process, maxHoldMs, fencingToken, isForeign } = holder
  const noLimit = maxHoldMs === null ? 'unlimited' : 'not set'
  const facts = {
    Process: (
      <Link to={{ text: process, only: '', open: '' }} title="Show all of its locks">
        {process}
      </Link>
    ),
    Label: holder.label,
    User: holder.user,
    'Held for': formatElapsed(holder.elapsedMs),
    maxHold: maxHoldMs ? formatElapsed(maxHoldMs) : noLimit,
    'Lease left': formatElapsed(holder.remainingMs),
    Permits: holder.permits,
    // The holder of a plain Redis key has none.
    'Fencing token': fencingToken !== '0' && fencingToken,
    Client: isForeign && 'another library, which holdfast cannot release',
  }
  const Release = allowsRelease && !isForeign ? ReleaseButtons : ReleaseCommands
  return (
    <section>
      <h3>Holder {lock.holderCount > 1 && <Badge status={holder.status} />}</h3>
      <Facts facts={facts} />
      <Command
        help="Check whether the process is still running:"
        command={holder.livenessCommand}
      />
      {/* Removing a waiter ends a deadlock, and leaves no holder working without its lock. */}
      {lock.status !== 'deadlock' && <Release lock={lock} holder={holder} />}
    </section>
  )
}

function DeadlockedWaiter({ lock, waiter, allowsRelease }: WaiterProps & Permission): JSX.Element {
  const facts = {
    Process: waiter.process,
    Label: waiter.label,
    'Waiting for': formatElapsed(waiter.elapsedMs),
    'Fencing token': waiter.fencingToken,
  }
  return (
    <section>
      <h3>Waiter in the deadlock</h3>
      <Facts facts={facts} />
      {allowsRelease ? (
        <RemoveWaiterButton lock={lock} waiter={waiter} />
      ) : (
        <Command help={REMOVE_HELP} command={waiter.forceCommand} />
      )}
    </section>
  )
}

function LockDetail({ lock, allowsRelease }: { readonly lock: LockRow } & Permission): JSX.Element {
  return (
    <>
      <p>{lock.note}</p>
      {lock.waitsFor.map((row) => (
        <p key={row.key}>
          A holder waits for <RowLink row={row} />.
        </p>
      ))}
      {lock.waiters
        .filter(({ isDeadlocked }) => isDeadlocked)
        .map((waiter) => (
          <DeadlockedWaiter
            key={waiter.fencingToken}
            lock={lock}
            waiter={waiter}
            allowsRelease={allowsRelease}
          />
        ))}
      {lock.holders.map((holder) => (
        <Holder
          key={holder.fencingToken}
          lock={lock}
          holder={holder}
          allowsRelease={allowsRelease}
        />
      ))}
      <section>
        <h3>
          Queue <span class="count">{formatWaiterCount(lock)}</span>
        </h3>
        <ol>
          {lock.waiters.map(({ fencingToken, displayName, permits, elapsedMs, isDeadlocked }) => (
            <li key={fencingToken}>
              <bdi>
                {displayName} {isDeadlocked && <Badge status="deadlock" />}
                <small>{permits}</small>
              </bdi>{' '}
              <b>{formatElapsed(elapsedMs)}</b>
            </li>
          ))}
        </ol>
      </section>
    </>
  )
}

/** Focuses the panel when it opens, so that keyboard navigation continues there. */
const focusPanel = (panel: HTMLElement | null): void => panel?.focus({ preventScroll: true })

interface DetailProps {
  readonly rowKey: string
  readonly snapshot: DashboardSnapshot
}

export function Detail({ rowKey: key, snapshot }: DetailProps): JSX.Element {
  const { detail, allowsRelease } = snapshot
  // Until the next reply, the snapshot has the row that was open before.
  const isLoaded = detail.key === key
  const { lock, job }: Partial<typeof detail> = isLoaded ? detail : {}
  const row = job ?? lock
  const name = row?.name ?? escapeControlChars(key.slice(key.indexOf(' ') + 1))
  return (
    <aside key={key} aria-label="Details" tabIndex={-1} ref={focusPanel}>
      <div class="head">
        <h2>
          <bdi>{name}</bdi>{' '}
          {row ? (
            <Badge status={row.status} />
          ) : (
            <span class="count">{isLoaded ? 'Not listed' : 'Loading'}</span>
          )}
        </h2>
        <button type="button" onClick={closeDetailPanel}>
          Close
        </button>
      </div>
      {row ? (
        <p class={`banner ${STATUSES[row.status].severity}`}>{STATUSES[row.status].explanation}</p>
      ) : (
        isLoaded && <p>The latest reading has no holder or waiter for this lock.</p>
      )}
      {job && <JobDetail job={job} allowsChanges={allowsRelease} />}
      {lock && <LockDetail lock={lock} allowsRelease={allowsRelease} />}
    </aside>
  )
}
