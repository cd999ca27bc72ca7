/** Everything about one lock: what to do, who holds it, who is waiting, and who held it before. */
import type { JSX } from 'preact'
import { count, stopwatch } from '../../util/format.ts'
import type { Detail as Lock, Person, State } from '../api-types.ts'
import { Icon, Link, Name, clock, close, now, page, saidTo, say } from './state.tsx'
import { Who } from './track.tsx'

/** Advice for each state. */
const ADVICE: Readonly<Record<State, string>> = {
  stuck: '',
  deadlock: 'Ask one of the holders to release.',
  unreadable: '',
  slow: 'The holder is renewing its lease, so it is alive. Find out what it is doing, or ask it to release.',
  blocked: 'Look at that one first.',
  held: 'Nothing is wrong: the holder is renewing its lease.',
  over: 'This job is done. Others may run it again when the time below is over.',
  free: 'Nobody holds it.',
}

const ASK = 'Ask it to release. It may finish its work first:'
const END = 'Let others run it again now:'
const TAKE = 'Take the lock away. If the process still runs, it may write until its next renewal:'

async function release(
  { key, name, kind }: Lock,
  { text, fencingToken }: Person,
  isAsked: boolean,
): Promise<void> {
  const at = now()
  say(fencingToken, () =>
    isAsked
      ? `Asked ${stopwatch(now() - at)} ago. It may finish its work first.`
      : `Taking ${name} from ${text}…`,
  )
  const which = new URLSearchParams({
    name: key.slice(kind.length + 1),
    kind,
    fencingToken,
    ask: String(isAsked),
  })
  try {
    const response = await fetch(page.beside(`release?${which}`), {
      method: 'POST',
      headers: { 'x-holdfast': 'page' },
    })
    const why = response.ok
      ? `its holder ${isAsked ? 'did not answer within 10 s' : 'no longer had it'}`
      : await response.text()
    const isReleased = response.ok && ((await response.json()) as { released: boolean }).released
    say(
      fencingToken,
      isReleased ? `${text} no longer has ${name}.` : `${name} was not released: ${why}.`,
    )
  } catch {
    say(fencingToken, `Nobody knows whether ${name} is released: the dashboard does not answer.`)
  }
  page.changed(true)
}

/** The answer to a click. A screen reader says it. */
function Answer({ to }: { readonly to: string }): JSX.Element {
  return (
    <p class="answer" role="status">
      {saidTo(to)}
    </p>
  )
}

interface CommandProps {
  readonly does: string
  readonly text: string | undefined
  readonly to: string
}

function Command({ does, text, to }: CommandProps): JSX.Element | null {
  if (text === undefined) return null
  const copy = async ({ currentTarget }: Event): Promise<void> => {
    getSelection()?.selectAllChildren((currentTarget as HTMLElement).previousElementSibling!)
    try {
      await navigator.clipboard.writeText(text)
      say(to, 'Copied.')
    } catch {
      // A browser allows this only on its own machine, and over HTTPS.
      say(to, 'The browser does not allow copying. The command is selected, so press Ctrl+C.')
    }
  }
  return (
    <>
      <p class="does">{does}</p>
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
  readonly person: Person
  readonly allowsRelease: boolean
}

function Holder({ lock, person, allowsRelease }: HolderProps): JSX.Element {
  const {
    text,
    user,
    fencingToken,
    since,
    waitedMs,
    until,
    leaseMs,
    unrenewedMs,
    check,
    retained,
  } = person
  const id = `take-${fencingToken}`
  const leftMs = until - now()
  // It would not hear a request to release.
  const isSilent = unrenewedMs !== undefined
  const facts = {
    Process: text,
    ...(user && { User: user }),
    Since: `${clock(since)}${waitedMs > 1000 ? `, after waiting ${stopwatch(waitedMs)}` : ''}`,
    FencingToken: fencingToken,
  }
  return (
    <section>
      <h3>
        {retained ? 'Done' : 'Held'}{' '}
        <small>
          {retained ? 'begun' : 'for'} {stopwatch(now() - since)} {retained && 'ago'}
        </small>
      </h3>
      <div class={isSilent ? 'lease late' : 'lease'}>
        <Meter share={leftMs / leaseMs} />
        {leftMs > 0 ? `${stopwatch(leftMs)} left` : 'ended'}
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
      {isSilent && <Command does="See whether it still runs:" text={check} to={fencingToken} />}
      {allowsRelease ? (
        <p class="acts">
          {!isSilent && !retained && (
            <button type="button" onClick={() => void release(lock, person, true)}>
              Ask to release
            </button>
          )}
          <button
            type="button"
            class="bad"
            onClick={() => (document.getElementById(id) as HTMLDialogElement).showModal()}
          >
            Take away…
          </button>
        </p>
      ) : (
        <Command
          does={retained ? END : isSilent ? TAKE : ASK}
          text={person.release}
          to={fencingToken}
        />
      )}
      <Answer to={fencingToken} />
      <dialog id={id} aria-labelledby={`${id}-title`}>
        <h2 id={`${id}-title`}>Take {lock.name} away?</h2>
        <p>
          {text} holds it. If that process still runs, it may go on writing until its next renewal.
          Only a resource that checks fence {fencingToken} refuses those writes.
        </p>
        <form method="dialog" class="acts">
          <button type="submit">Keep it</button>
          <button type="submit" class="bad" onClick={() => void release(lock, person, false)}>
            Take it away
          </button>
        </form>
      </dialog>
    </section>
  )
}

interface DetailProps extends Omit<HolderProps, 'person'> {
  /** There is no news, so there is no advice. */
  readonly isOld: boolean
}

/** For the keyboard, the details are the next step after their row. */
const focus = (details: HTMLElement | null): void => details?.focus({ preventScroll: true })

export function Detail({ lock, allowsRelease, isOld }: DetailProps): JSX.Element {
  const { name, state, finding, holders, waiters, waiting, standby, also, earlier } = lock
  const more = waiting + standby - waiters.length
  const longest = Math.max(1, ...waiters.map(({ since }) => now() - since))
  return (
    <aside aria-label={name} tabIndex={-1} ref={focus}>
      <div class="head">
        <h2>
          <Name text={name} />
        </h2>
        <button type="button" class="chip" onClick={close}>
          Close
        </button>
      </div>
      {!isOld && (
        <p class={`say ${state}`}>
          {finding && <b>{`${finding.name} ${finding.what} `}</b>}
          {finding?.more} {ADVICE[state]}
        </p>
      )}
      {holders.every(({ fencingToken }) => fencingToken !== page.said.to) && (
        <Answer to={page.said.to} />
      )}
      {holders.map((person) => (
        <Holder
          key={person.fencingToken}
          lock={lock}
          person={person}
          allowsRelease={allowsRelease}
        />
      ))}
      {also.length > 0 && (
        <section>
          <h3>
            Also held by this process <small>{also.length} more</small>
          </h3>
          <ul>
            {also.slice(0, 10).map((each) => (
              <li key={each.key}>
                <Icon state={each.state} />{' '}
                <Link open={each.key}>
                  <Name text={each.name} />
                </Link>
              </li>
            ))}
          </ul>
        </section>
      )}
      {waiting + standby > 0 && (
        <section>
          <h3>
            {waiting > 0 ? 'Waiting' : 'On standby'} <small>{count(waiting + standby)}</small>
          </h3>
          <ol class="meters">
            {waiters.map(({ fencingToken, text, since }) => (
              <li key={fencingToken}>
                <Who text={text} />
                <Meter share={(now() - since) / longest} />
                {stopwatch(now() - since)}
              </li>
            ))}
          </ol>
          {more > 0 && <p>and {count(more)} more</p>}
        </section>
      )}
      {earlier.length > 0 && (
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
              {earlier.map(({ from, to, owner, waitedMs, end }) => (
                <tr key={`${from} ${owner}`}>
                  <td>{clock(from)}</td>
                  <td>
                    <bdi>{owner}</bdi>
                  </td>
                  <td>{stopwatch(to - from)}</td>
                  <td>{stopwatch(waitedMs)}</td>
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
