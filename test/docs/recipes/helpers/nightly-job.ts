/** Lets the documented job `report` run during a test, instead of at night. */

import { expect } from 'vitest'
import type { Locks } from '../../../../src/index.ts'
import { NOON_TIME_ZONE } from '../../../harness/helpers/jobs.ts'

/** The documented schedule, in a time zone that keeps its next occurrence away from the test. */
export const NIGHTLY: { readonly cron: string; readonly timeZone: string } = {
  cron: '0 3 * * *',
  timeZone: NOON_TIME_ZONE,
}

/** Gives a program the schedule {@link NIGHTLY}, and more and faster retries. */
export function adaptNightlyJob(code: string): string {
  const changes = [
    [
      `'${NIGHTLY.cron}', timeZone: 'Europe/Berlin'`,
      `'${NIGHTLY.cron}', timeZone: '${NIGHTLY.timeZone}'`,
    ],
    ['.start()', ".start({ attempts: 20, backoff: '50ms' })"],
  ] as const
  return changes.reduce((text, [from, to]) => {
    expect(text).toContain(from)
    return text.replace(from, to)
  }, code)
}

/** A first deploy waits for the next occurrence. After a trigger, a job runs as soon as it starts. */
export async function makeReportDue(
  locks: Locks,
  schedule: { readonly cron: string } = NIGHTLY,
): Promise<void> {
  // Unlike a run, this leaves no attempt in the log.
  const job = locks.job('report', schedule, () => {}).start()
  await expect.poll(() => locks.admin.inspectJob('report')).toBeDefined()
  await job.stop()
  await locks.admin.triggerJob('report')
}
