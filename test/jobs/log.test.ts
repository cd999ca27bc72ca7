/** The removal of an obsolete record can be lost, so a job must not depend on it. */

import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { bindCommands, interceptCommands } from '../harness/helpers/commands.ts'
import { createWorld } from '../harness/helpers/world.ts'
import { fail } from './cluster.ts'
import { HOUR, MINUTE } from './helpers.ts'

/** One call of `run`, and what precedes it. */
interface Step {
  readonly advanceMs: number
  readonly operation: 'triggerJob' | 'pauseJob' | 'resumeJob' | undefined
  readonly cron: string
  readonly fails: boolean
}

const SUCCESS: Step = { advanceMs: HOUR, operation: undefined, cron: '@hourly', fails: false }

const step: fc.Arbitrary<Step> = fc.record({
  advanceMs: fc.constantFrom(MINUTE, HOUR, HOUR, 3 * HOUR),
  operation: fc.option(
    fc.constantFrom('triggerJob', 'triggerJob', 'resumeJob', 'resumeJob', 'pauseJob'),
    { nil: undefined, freq: 2 },
  ),
  cron: fc.constantFrom('@hourly', '@hourly', '@hourly', '*/30 * * * *'),
  fails: fc.boolean(),
})

/**
 * Returns all that users see of the steps, and the length of the log once cleanups work again.
 *
 * @param lossCounts - How often the removal of each record is lost, in the order of first removals.
 */
async function observe(steps: readonly Step[], lossCounts: readonly number[]): Promise<unknown[]> {
  const trace: unknown[] = []
  const lossesLeft = new Map<string, number>()
  let isHealed = false
  const { locks, time, sharedBackend } = createWorld({
    logger: { warn: (message: string) => void trace.push(message), debug() {} },
    wrap: (backend) =>
      interceptCommands(backend, {
        async release({ ref, durable }, next) {
          if (isHealed || durable || ref.name !== 'job:report') return next()
          const count = lossesLeft.get(ref.ownerToken) ?? lossCounts[lossesLeft.size] ?? 0
          lossesLeft.set(ref.ownerToken, count - 1)
          return count > 0 || next()
        },
      }),
  })
  async function run({ advanceMs, operation, cron, fails }: Step): Promise<void> {
    await time.advance(advanceMs)
    if (operation) await locks.admin[operation]('report')
    const job = locks.job('report', { cron }, ({ scheduledAt, attempt }) => {
      trace.push({ scheduledAt, attempt })
      if (fails) fail()
    })
    trace.push(await job.run().then(({ status }) => status, String))
    await time.advance(1000)
    const status = (await locks.admin.inspectJob('report'))!
    // An outcome that was not removed is still listed, beyond the three that are always kept.
    trace.push({ ...status, attempts: status.attempts.slice(0, 3) })
  }
  for (const each of [SUCCESS, ...steps]) await run(each)
  isHealed = true
  await run({ ...SUCCESS, operation: 'resumeJob' })
  await run(SUCCESS)
  trace.push((await bindCommands(sharedBackend).inspect('job:report'))?.holders.length)
  await locks.close()
  return trace
}

test('lost cleanups change neither the runs nor the status, and later ones shorten the log', () => {
  const successes = [SUCCESS, SUCCESS, SUCCESS, SUCCESS]
  const property = fc.property(
    fc.array(step, { minLength: 4, maxLength: 14, size: 'max' }),
    fc.array(fc.constantFrom(0, 0, 1, 2, Infinity), { maxLength: 30, size: 'max' }),
    async (steps, lossCounts) => {
      expect(await observe(steps, lossCounts)).toEqual(await observe(steps, []))
    },
  )
  return fc.assert(property, {
    numRuns: 15,
    examples: [
      // A start that outlives its outcome would look like a crash.
      [successes, [0, Infinity]],
      // A trigger that outlives its attempt would be pending again.
      [
        [{ ...SUCCESS, operation: 'triggerJob' }, ...successes],
        [0, 0, Infinity],
      ],
    ],
  })
})

test('a trigger fails if the server rejects its record', async () => {
  const { locks, peer } = createWorld({
    wrap: (backend) =>
      interceptCommands(backend, {
        acquire: async () => ({ status: 'rejected', reason: 'busy', retryAfterMs: 1 }),
      }),
  })
  await peer.locks.job('report', { cron: '@hourly' }, () => {}).run()
  await expect(locks.admin.triggerJob('report')).rejects.toThrow('the record was rejected')
})
