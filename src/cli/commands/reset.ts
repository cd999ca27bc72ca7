/** `holdfast reset NAME`: removes the records of a job. */
import { stripControlChars } from '../../util/format.ts'
import type { CliCommand } from '../args.ts'
import { COMMON_OPTIONS, defineCommand } from '../args.ts'
import { warnIfDefaultBackend, withLockClient } from '../open-client.ts'
import { printResult } from '../output.ts'
import { describePrefixedNames } from '../prefixed-names.ts'
import { checkNameIsNotToken } from '../token.ts'

export const reset: CliCommand = defineCommand({
  positional: 'NAME',
  summary: 'let a job run again',
  description: [
    'Remove the successes and failures of the job NAME, so that its latest occurrence runs again. A job that a program has started with start() runs within 5 minutes. Any other runs at its next trigger, such as holdfast run --cron.',
    'holdfast ls omits the job until then, so this also removes a job that no longer exists.',
    'A run in progress is not affected, and records its outcome as usual. To stop it, use holdfast release.',
  ],
  options: COMMON_OPTIONS,
  examples: [{ text: "repeat today's report", line: 'holdfast reset report' }],
  async execute({ values: { url }, positional: name }) {
    const { isReset, isRunning, prefixHint } = await withLockClient(url, async (locks) => {
      const isReset = await locks.admin.resetJob(name)
      if (!isReset) return { isReset, prefixHint: await describePrefixedNames(locks, name) }
      // Only the advice depends on this, so a failed lookup must not change the exit code.
      const job = await locks.admin.inspectJob(name).catch(() => undefined)
      return { isReset, isRunning: job?.currentRun !== undefined }
    })
    if (!isReset) {
      checkNameIsNotToken(name)
      warnIfDefaultBackend(url)
    }
    const consequence = isRunning
      ? 'its run in progress continues, and is not repeated if it succeeds'
      : 'it runs at its next trigger, or within 5 minutes if a program has started it'
    const outcome = isReset
      ? `is reset; ${consequence}`
      : `has no job records; nothing was changed${prefixHint ? `. ${prefixHint}` : ''}`
    printResult(`${stripControlChars(name)} ${outcome}\n`, { name, reset: isReset })
    return { code: 0 }
  },
})
