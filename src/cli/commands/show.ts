/** `holdfast show NAME`: prints a lock's holders and waiters, and a job's status. */

import { assessJob } from '../../admin/status.ts'
import { formatPermitUsage } from '../../util/format.ts'
import { type CliCommand, COMMON_OPTIONS, defineCommand } from '../args.ts'
import { assessSelectedLocks } from '../assess-selected-locks.ts'
import { formatJobDetails, toJobJson } from '../format-job.ts'
import { formatAssessedLock, toLockJson } from '../format-lock.ts'
import { checkUnknownName } from '../misplaced-url.ts'
import { inspectQueuesByName, withLockClient } from '../open-client.ts'
import { formatResult, logInfo, printOrThrow } from '../output.ts'
import { describePrefixedNames, describeUnheldName } from '../prefixed-names.ts'

export const show: CliCommand = defineCommand({
  positional: 'NAME',
  summary: 'show holders and waiters',
  description: [
    'Show the status, holders and waiters of NAME, and the command that releases it. For a job, also show its schedule, what it does next, its last success and last failure, and who has paused or triggered it.',
  ],
  options: COMMON_OPTIONS,
  examples: [{ text: 'find what is blocking the deploy', line: 'holdfast show deploy/api' }],
  async execute({ values: { url, json }, positional: name }) {
    const { queues, job, prefixHint } = await withLockClient(url, async (locks) => {
      const [queues, job] = await Promise.all([
        inspectQueuesByName(locks.admin, name),
        locks.admin.inspectJob(name),
      ])
      const isUnknown = queues.length === 0 && !job
      if (isUnknown) checkUnknownName(name)
      const assessed = await assessSelectedLocks(locks, queues)
      return {
        queues: assessed,
        job: job && assessJob(job, assessed),
        prefixHint: isUnknown ? await describePrefixedNames(locks, name) : undefined,
      }
    })
    const sections = queues.map((queue) => {
      const usage = queue.kind === 'semaphore' ? `, ${formatPermitUsage(queue)}` : ''
      return `${name}: ${queue.kind}${usage}\n${formatAssessedLock(queue)}`
    })
    if (job) sections.push(`${name}: job\n${formatJobDetails(job)}`)
    const text = sections.join('\n') || `${describeUnheldName(name, prefixHint)}\n`
    if (prefixHint && json) logInfo(describeUnheldName(name, prefixHint))
    const results = queues.map(toLockJson)
    printOrThrow(formatResult(text, job ? [...results, toJobJson(job)] : results))
    return { code: 0 }
  },
})
