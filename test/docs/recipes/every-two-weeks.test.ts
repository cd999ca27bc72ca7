/** Runs the snippet for a job that is due every two weeks, on fake timers. */

import { expect, onTestFinished, test, vi } from 'vitest'
import { connect } from '../../../src/index.ts'
import { readAsJavaScript, runModule } from './helpers/run-module.ts'

test('the job runs on every other Sunday at 09:00 in Berlin, also in summer time', async () => {
  vi.useFakeTimers()
  onTestFinished(() => void vi.useRealTimers())
  const code = readAsJavaScript('every-two-weeks')
  const runs: Date[] = []
  for (const sunday of ['03-14', '03-21', '03-28', '04-04', '04-11']) {
    vi.setSystemTime(`2027-${sunday}T12:00Z`)
    const locks = connect('memory:')
    await runModule(code, { locks, writeReport: (at: Date) => runs.push(at) })
    await locks.close()
  }
  expect(runs).toEqual(
    ['2027-03-14T09:00+01:00', '2027-03-28T09:00+02:00', '2027-04-11T09:00+02:00'].map(
      (time) => new Date(time),
    ),
  )
})
