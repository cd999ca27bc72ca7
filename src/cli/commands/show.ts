/** `holdfast show NAME`: prints who holds a name, who waits for it, and how to release it. */
import { clean } from '../../util/format.ts'
import type { CliCommand } from '../args.ts'
import { COMMON, define } from '../args.ts'
import { adviseServer, queuesOf, withLocks } from '../open-client.ts'
import { report } from '../format-lock.ts'
import { answer } from '../output.ts'

export const show: CliCommand = define({
  takes: 'NAME',
  summary: 'show who holds it, and who waits',
  about: [
    'Show who holds NAME, who is waiting for it, and the command that frees it. For a job, show its last success until it is due again.',
  ],
  options: COMMON,
  examples: [{ text: 'who is blocking the deploy', line: 'holdfast show deploy/api' }],
  async start({ values: { url }, word: name }) {
    const views = await withLocks(url, (locks) => queuesOf(locks, name))
    if (views.length === 0) adviseServer(url)
    const texts = views.map((view) => {
      return `${clean(name)}: ${view.kind === 'semaphore' ? `semaphore, ${view.capacity} permits` : view.kind}\n${report(view)}`
    })
    answer(texts.join('\n') || `${clean(name)} is free\n`, views)
    return { code: 0 }
  },
})
