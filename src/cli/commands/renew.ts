/** `holdfast renew NAME`: extends a detached lease. */

import { LeaseLostError } from '../../errors/errors.ts'
import { formatDuration } from '../../util/format.ts'
import { type CliCommand, COMMON_OPTIONS, defineCommand, DURATION_HELP } from '../args.ts'
import { usageError } from '../exit.ts'
import { checkNameHasNoPassword } from '../misplaced-url.ts'
import { withLockClient } from '../open-client.ts'
import { printResult } from '../output.ts'
import { TOKEN_OPTION, checkNameIsNotToken, readToken, tokenRejectedError } from '../token.ts'

export const renew: CliCommand = defineCommand({
  positional: 'NAME',
  makesChange: true,
  summary: 'extend a lease by its token',
  description: [
    'Extend the detached lease on NAME, so that it lasts at least --ttl from now. A renewal never shortens a lease, and the token stays the same.',
    'If the token no longer holds the lock, holdfast exits with 79. Renew before a critical step, to check that the lock is still held. With --json, the output has name, prefix, fencingToken and expiresAt.',
    DURATION_HELP,
  ],
  options: {
    token: TOKEN_OPTION,
    ttl: { value: 'DURATION', help: 'the minimum lifetime of the lease from now; required' },
    ...COMMON_OPTIONS,
  },
  examples: [
    { text: 'before the next step', line: 'holdfast renew deploy --token "$TOKEN" --ttl 30m' },
    {
      text: 'read the fencing token',
      line: 'holdfast renew deploy --ttl 30m --json | jq -r .fencingToken',
    },
  ],
  async execute({ values, positional: name }) {
    const { url, ttl } = values
    checkNameIsNotToken(name)
    const token = readToken(values.token)
    if (token === undefined)
      throw usageError('the token is missing; pass --token, or set HOLDFAST_TOKEN')
    if (ttl === undefined) throw usageError('--ttl is missing; set one such as --ttl 30m')
    try {
      const { prefix, fencingToken, expiresAt } = await withLockClient(url, (locks) =>
        locks.renew(name, token, `${ttl}ms`),
      )
      printResult(
        `${name} is held for at least ${formatDuration(ttl)}, fencing token ${fencingToken}\n`,
        { name, prefix, fencingToken: String(fencingToken), expiresAt },
      )
      return { code: 0 }
    } catch (error) {
      if (!(error instanceof LeaseLostError)) throw error
      checkNameHasNoPassword(name)
      throw tokenRejectedError(name, error.reason === 'force-released')
    }
  },
})
