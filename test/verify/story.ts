/** Small histories for tests of the checkers. Each line adds events at given times. */
import fc from 'fast-check'
import type { Event, History, Mode, EventData } from '../../harness/history/history.ts'
import { buildHistory } from '../../harness/history/history.ts'

export interface Shape {
  readonly name?: string
  readonly mode?: Mode
  readonly weight?: number
  readonly capacity?: number
  readonly until?: number
  readonly ttlMs?: number
}

export class Story {
  readonly events: Event[] = []

  /** Adds an event of `process` at this time. */
  at(at: number, process: string, note: EventData): this {
    this.events.push({ at, process, ...note })
    return this
  }

  /** Adds the request, the grant with `fence`, and the release of a hold. Its process has the first letter of `hold` as its name. */
  hold(
    hold: string,
    fencingToken: number,
    [ask, granted, released]: [number, number, number?],
    shape: Shape = {},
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
    this.at(ask, process, { kind: 'invoked', hold, name, waits: true })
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

export function story(): Story {
  return new Story()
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

/** These holds of a lock `n` and a semaphore `p`, with fences in their order. */
export function storyOf(all: readonly Span[], suffix = ''): Story {
  const told = story()
  for (const [index, { from, until, mode, weight }] of all.entries()) {
    const name = `${mode === 'semaphore' ? 'p' : 'n'}${suffix}`
    told.hold(`h${index}`, index + 1, [from, from, until], {
      name,
      mode,
      weight,
      capacity: CAPACITY,
    })
  }
  return told
}
