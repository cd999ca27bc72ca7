/** An injected violation must be a real one, or a correct checker is blamed for missing it. */

import { expect, test } from 'vitest'
import { exclusion } from '../../harness/history/checkers/exclusion.ts'
import { buildHistory, type Event } from '../../harness/history/history.ts'
import { injectViolations } from '../inject-violations.ts'
import { createHistory, type HistoryBuilder } from './history-builder.ts'

/** Holders `a` to `d` are granted the lock at 10, 20, 30 and 40, and hold it for 4 ms each. */
function createHandovers(): HistoryBuilder {
  const handovers = createHistory()
  for (const [index, hold] of ['a', 'b', 'c', 'd'].entries()) {
    const grantedAt = 10 * (index + 1)
    handovers
      .hold(hold, index + 1, [grantedAt - 1, grantedAt, grantedAt + 4])
      .at(grantedAt + 5, hold, { kind: 'release-result', hold, outcome: 'released' })
  }
  return handovers
}

function alterGrant(handovers: HistoryBuilder, hold: string, fields: object): Event[] {
  return handovers.events.map((event) =>
    event.kind === 'granted' && event.hold === hold ? { ...event, ...fields } : event,
  )
}

const SCENARIOS: Record<string, (handovers: HistoryBuilder) => readonly Event[]> = {
  'no fault occurs': ({ events }) => events,
  'the first holder crashes after its release': (handovers) =>
    handovers.at(17, 'a', { kind: 'crash' }).events,
  'the first holder is force-released': (handovers) =>
    handovers.at(14, 'operator', { kind: 'force-released', name: 'n', fencingToken: 1 }).events,
  'the second grant has expired on arrival': (handovers) =>
    alterGrant(handovers, 'b', { until: 19 }),
  'the server loses its data after a detached lease': (handovers) => {
    handovers.at(16, 'fault', { kind: 'data-loss', name: 'n', until: 17 })
    return alterGrant(handovers, 'a', { isDetached: true })
  },
  'a process with too slow clocks holds a detached lease': (handovers) => {
    handovers.at(0, 'fault', { kind: 'fault', description: 'slow clocks', tooSlowProcess: 'a' })
    return alterGrant(handovers, 'a', { isDetached: true })
  },
}

test.for(Object.entries(SCENARIOS))('an injected overlap is detected if %s', ([, scenario]) => {
  const correct = buildHistory(scenario(createHandovers()).toSorted((a, b) => a.at - b.at))
  expect(exclusion(correct)).toEqual([])
  const { names, history } = injectViolations(correct)
  expect(names).toEqual(['n'])
  expect(exclusion(history)).toHaveLength(1)
})
