/** `holdfast show NAME`: prints a lock's holders and waiters, and a job's last success. */
import { stripControlChars } from '../../util/format.ts'
import type { CliCommand } from '../args.ts'
import { COMMON_OPTIONS, defineCommand } from '../args.ts'
import { inspectQueuesByName, warnIfDefaultBackend, withLockClient } from '../open-client.ts'
import { formatJobDetails, toJobJson } from '../format-job.ts'
import { formatLockDetails } from '../format-lock.ts'
import { printResult } from '../output.ts'
import { checkNameIsNotToken } from '../token.ts'

export const show: CliCommand = defineCommand({
  positional: 'NAME',
  summary: 'show holders and waiters',
  description: [
    'Show the holders and waiters of NAME, and the command that releases it. For a job, also show its last success, whether its run is overdue, and the command that lets it run again.',
  ],
  options: COMMON_OPTIONS,
  examples: [{ text: 'find what is blocking the deploy', line: 'holdfast show deploy/api' }],
  async execute({ values: { url }, positional: name }) {
    const [queues, job] = await withLockClient(url, (locks) =>
      Promise.all([inspectQueuesByName(locks, name), locks.inspectJob(name)]),
    )
    if (queues.length === 0 && !job) {
      checkNameIsNotToken(name)
      warnIfDefaultBackend(url)
    }
    const sections = queues.map((queue) => {
      const capacity = queue.kind === 'semaphore' ? `, ${queue.capacity} permits` : ''
      return `${stripControlChars(name)}: ${queue.kind}${capacity}\n${formatLockDetails(queue)}`
    })
    if (job) sections.push(`${stripControlChars(name)}: job\n${formatJobDetails(job)}`)
    const text = sections.join('\n') || `${stripControlChars(name)} is free\n`
    printResult(text, job ? [...queues, toJobJson(job)] : queues)
    return { code: 0 }
  },
})
