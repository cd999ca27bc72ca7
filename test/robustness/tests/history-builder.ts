/** Small histories for tests of the checkers. Each line adds events at given times. */

import * as fc from 'fast-check'
import {
  buildHistory,
  type Event,
  type EventData,
  type History,
  type Mode,
} from '../../harness/history/history.ts'

export interface LockShape {
  readonly name?: string
  readonly mode?: Mode
  readonly weight?: number
  readonly capacity?: number
  readonly until?: number
  readonly ttlMs?: number
}

export class HistoryBuilder {
  readonly events: Event[] = []

  /** Adds an event of `process` at this time. */
  at(at: number, process: string, data: EventData): this {
    this.events.push({ at, process, ...data })
    return this
  }

  /**
   * Adds the request, the grant with `fencingToken`, and the release of a hold. Its process has the
   * first letter of `hold` as its name.
   */
  hold(
    hold: string,
    fencingToken: number,
    [invoked, granted, released]: [number, number, number?],
    shape: LockShape = {},
  ): this {
    const {
      name = 'n',
      mode = 'exclusive',
      weight = 1,
      capacity = 1,
      ttlMs = 1000,
      until = granted + 1000,
    } = shape
    const process = hold[0]!
    this.at(invoked, process, { kind: 'invoked', hold, name, waits: true })
    this.at(granted, process, {
      kind: 'granted',
      hold,
      name,
      fencingToken,
      mode,
      weight,
      capacity,
      ttlMs,
      until,
    })
    if (released !== undefined) this.at(released, process, { kind: 'released', hold })
    return this
  }

  history(): History {
    return buildHistory([...this.events].sort((a, b) => a.at - b.at))
  }
}

export function createHistory(): HistoryBuilder {
  return new HistoryBuilder()
}

export const CAPACITY = 3

interface Span {
  readonly from: number
  readonly until: number
  readonly mode: Mode
  readonly weight: number
}

/** Random holds of few different times, so that many begin and end at once. */
export const spans: fc.Arbitrary<Span[]> = fc.array(
  fc.record({
    from: fc.integer({ min: 0, max: 12 }),
    until: fc.integer({ min: 0, max: 16 }),
    mode: fc.constantFrom('exclusive', 'shared', 'semaphore'),
    weight: fc.integer({ min: 1, max: CAPACITY }),
  }),
  { maxLength: 6 },
)

/** These holds of a lock `n` and a semaphore `p`, with fencing tokens in their order. */
export function createHistoryFromSpans(all: readonly Span[], suffix = ''): HistoryBuilder {
  const builder = createHistory()
  for (const [index, { from, until, mode, weight }] of all.entries()) {
    const name = `${mode === 'semaphore' ? 'p' : 'n'}${suffix}`
    builder.hold(`h${index}`, index + 1, [from, from, until], {
      name,
      mode,
      weight,
      capacity: CAPACITY,
    })
  }
  return builder
}
