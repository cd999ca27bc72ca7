/** `holdfast show NAME`: prints a lock's holders and waiters, and how to release it. */
import { stripControlChars } from '../../util/format.ts'
import type { CliCommand } from '../args.ts'
import { COMMON_OPTIONS, defineCommand } from '../args.ts'
import { inspectQueuesByName, warnIfDefaultBackend, withLockClient } from '../open-client.ts'
import { formatLockDetails } from '../format-lock.ts'
import { printResult } from '../output.ts'
import { checkNameIsNotToken } from '../token.ts'

export const show: CliCommand = defineCommand({
  positional: 'NAME',
  summary: 'show holders and waiters',
  description: [
    'Show the holders and waiters of NAME, and the command that releases it. For a job, show its last successful run until it is due again.',
  ],
  options: COMMON_OPTIONS,
  examples: [{ text: 'find what is blocking the deploy', line: 'holdfast show deploy/api' }],
  async execute({ values: { url }, positional: name }) {
    const queues = await withLockClient(url, (locks) => inspectQueuesByName(locks, name))
    if (queues.length === 0) {
      checkNameIsNotToken(name)
      warnIfDefaultBackend(url)
    }
    const sections = queues.map((queue) => {
      const capacity = queue.kind === 'semaphore' ? `, ${queue.capacity} permits` : ''
      return `${stripControlChars(name)}: ${queue.kind}${capacity}\n${formatLockDetails(queue)}`
    })
    printResult(sections.join('\n') || `${stripControlChars(name)} is free\n`, queues)
    return { code: 0 }
  },
})
