/** `holdfast reset NAME`: removes the record of a job's last success. */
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
    'Remove the record of the last success of the job NAME, so that the next call runs it, even in the same period.',
    'A run in progress is not affected, and records its success as usual. To stop it, use holdfast release.',
  ],
  options: COMMON_OPTIONS,
  examples: [{ text: "repeat today's report", line: 'holdfast reset report' }],
  async execute({ values: { url }, positional: name }) {
    const { isReset, prefixHint } = await withLockClient(url, async (locks) => {
      const isReset = await locks.resetJob(name)
      return { isReset, prefixHint: isReset ? undefined : await describePrefixedNames(locks, name) }
    })
    if (!isReset) {
      checkNameIsNotToken(name)
      warnIfDefaultBackend(url)
    }
    const outcome = isReset
      ? 'is reset; the next call runs it'
      : `has no recorded success; nothing was changed${prefixHint ? `. ${prefixHint}` : ''}`
    printResult(`${stripControlChars(name)} ${outcome}\n`, { name, reset: isReset })
    return { code: 0 }
  },
})
