/** The buttons that change a lock or a job, and the dialog that confirms them. */

import type { JSX } from 'preact'
import { FORCE_RELEASE_RISK, RELEASE_STEPS } from '../../admin/statuses.ts'
import {
  CHANGE_REQUEST,
  type ChangeOutcome,
  type JobAction,
  type JobRow,
  type LockRow,
  type PageParticipant,
} from '../api-types.ts'
import { page, resolveUrl, showFeedback } from './state.ts'

/** Longer than a release request, with the readings around it. */
const ACTION_TIMEOUT_MS = 60_000

interface Action {
  readonly label: string
  /** The endpoint with its parameters. It also identifies the action. */
  readonly path: string
  readonly isDangerous?: boolean
  readonly dialog?: {
    readonly title: string
    readonly text: string
    readonly button: string
    readonly hasReason?: boolean
  }
  readonly sending: string
  /** Completes "Could not …". */
  readonly goal: string
  /** The message for each outcome that the endpoint has. */
  readonly results: Readonly<Partial<Record<ChangeOutcome, string>>>
}

const pathsInFlight = new Set<string>()
/** The action of the open dialog. It keeps its target, even if the lock gets another holder. */
let unconfirmed: Action | undefined

/** Returns what has happened, or that this is unknown. */
async function send({ path, goal, results }: Action, reason: string): Promise<string> {
  let cause: string
  try {
    const url = resolveUrl(`${path}&${new URLSearchParams({ reason })}`)
    const signal = AbortSignal.timeout(ACTION_TIMEOUT_MS)
    const response = await fetch(url, { ...CHANGE_REQUEST, signal })
    if (response.ok)
      return results[((await response.json()) as { outcome: ChangeOutcome }).outcome]!
    // A proxy answers with a whole page.
    const isPage = response.headers.get('content-type')?.includes('html')
    cause = isPage ? `status ${response.status}` : await response.text()
    if (response.status < 500) return `Could not ${goal}: ${cause}`
  } catch {
    cause = 'the dashboard is not responding'
  }
  page.unknownOutcomeAt = Date.now()
  return `The outcome is unknown: the attempt to ${goal} may have worked, or may still. Check the next reading before you try again. (${cause})`
}

async function perform(action: Action, reason = ''): Promise<void> {
  pathsInFlight.add(action.path)
  showFeedback(action.sending)
  const result = await send(action, reason)
  await page.refresh()
  pathsInFlight.delete(action.path)
  showFeedback(result)
}

function setUnconfirmed(action: Action | undefined): void {
  unconfirmed = action
  page.draw()
}

function ActionButton(action: Action): JSX.Element {
  const isDisabled = pathsInFlight.has(action.path) || Boolean(page.staleness?.blocksActions)
  const start = ({ detail: clickCount }: MouseEvent): void => {
    // The second half of a double click could hit the button of the next holder.
    if (isDisabled || clickCount > 1) return
    if (action.dialog) setUnconfirmed(action)
    else void perform(action)
  }
  // Unlike `disabled`, `aria-disabled` lets the button keep the focus.
  return (
    <button
      type="button"
      data-danger={action.isDangerous}
      aria-disabled={isDisabled}
      onClick={start}
    >
      {action.label}
    </button>
  )
}

const showModal = (dialog: HTMLDialogElement | null): void => dialog?.showModal()

export function ConfirmationDialog(): JSX.Element | null {
  const action = unconfirmed
  if (!action?.dialog) return null
  const { title, text, button, hasReason } = action.dialog
  return (
    <dialog
      key={action}
      ref={showModal}
      class="card"
      aria-labelledby="question"
      // This event can arrive after the next dialog has opened.
      onClose={() => unconfirmed === action && setUnconfirmed(undefined)}
    >
      <form
        method="dialog"
        onSubmit={({ currentTarget }) =>
          void perform(action, currentTarget.querySelector('input')?.value)
        }
      >
        <h2 id="question">{title}</h2>
        <p>{text}</p>
        <p class="banner critical">{page.staleness?.reason}</p>
        {hasReason && (
          <label>
            Reason (optional) <input />
          </label>
        )}
        <div class="actions">
          <button
            type="button"
            onClick={({ currentTarget }) => currentTarget.closest('dialog')?.close()}
          >
            Cancel
          </button>
          <button
            type="submit"
            data-danger={action.isDangerous}
            disabled={page.staleness?.blocksActions}
          >
            {button}
          </button>
        </div>
      </form>
    </dialog>
  )
}

export interface HolderProps {
  readonly lock: LockRow
  readonly holder: PageParticipant
}

export function ReleaseButtons({ lock, holder }: HolderProps): JSX.Element {
  const { name, exactName, kind } = lock
  const { displayName, fencingToken, canRequestRelease, mayHang } = holder
  const path = `release?${new URLSearchParams({ name: exactName, kind, fencingToken })}`
  const goal = `release ${name}`
  const results = {
    done: `${displayName} no longer holds ${name}.`,
    needless: `That hold of ${name} had already ended.`,
    holding: `${name} was not released within 10 s. Its holder may not listen for release requests.`,
  }
  return (
    <>
      {mayHang && (
        <small>
          {RELEASE_STEPS.request} {RELEASE_STEPS.force}
        </small>
      )}
      <div class="actions">
        {canRequestRelease && (
          <ActionButton
            label="Request release"
            path={`${path}&request=true`}
            sending="Requesting… The holder may finish its work first."
            goal={goal}
            results={results}
          />
        )}
        <ActionButton
          label="Force release…"
          path={`${path}&request=false`}
          isDangerous
          dialog={{
            title: `Force-release ${name}?`,
            text: `The holder is ${displayName}. ${FORCE_RELEASE_RISK}`,
            button: 'Force-release the lock',
          }}
          sending="Force-releasing…"
          goal={goal}
          results={results}
        />
      </div>
    </>
  )
}

export interface WaiterProps {
  readonly lock: LockRow
  readonly waiter: PageParticipant
}

export function RemoveWaiterButton({ lock, waiter }: WaiterProps): JSX.Element {
  const { name, exactName, kind } = lock
  const { displayName, fencingToken } = waiter
  return (
    <div class="actions">
      <ActionButton
        label="Remove waiter…"
        path={`remove-waiter?${new URLSearchParams({ name: exactName, kind, fencingToken })}`}
        dialog={{
          title: `Remove this waiter from ${name}?`,
          text: `The waiting call of ${displayName} fails with FORCE_RELEASED, so that its code can release the locks that it holds. If it has acquired ${name} by now, nothing changes.`,
          button: 'Remove the waiter',
        }}
        sending="Removing…"
        goal={`remove the waiter from ${name}`}
        results={{
          done: `Removed the waiter from ${name}. Check again before you remove another.`,
          holding: `That waiter holds ${name} by now, so nothing was changed.`,
          needless: `That waiter had already left the queue of ${name}.`,
        }}
      />
    </div>
  )
}

export function JobButtons({ job }: { readonly job: JobRow }): JSX.Element {
  const { name, exactName, pause } = job
  const describe = (action: JobAction, results: Action['results']): Omit<Action, 'label'> => ({
    path: `job-action?${new URLSearchParams({ name: exactName, action })}`,
    sending: 'Sending…',
    goal: `${action} ${name}`,
    results,
  })
  return (
    <div class="actions">
      <ActionButton
        label="Run now"
        {...describe('trigger', { done: `Triggered ${name}.` })}
        dialog={{
          title: `Run ${name} now?`,
          text: 'This repeats the latest occurrence, even if it has succeeded or the job is paused.',
          button: 'Run the job',
          hasReason: true,
        }}
      />
      {pause ? (
        <ActionButton
          label="Resume"
          {...describe('resume', { done: `Resumed ${name}.`, needless: `${name} was not paused.` })}
        />
      ) : (
        <ActionButton
          label="Pause"
          {...describe('pause', {
            done: `Paused ${name}.`,
            needless: `${name} was already paused.`,
          })}
          dialog={{
            title: `Pause ${name}?`,
            text: 'No scheduled run starts until the job is resumed. A run in progress continues.',
            button: 'Pause the job',
            hasReason: true,
          }}
        />
      )}
    </div>
  )
}
