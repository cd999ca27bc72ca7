/** Reads the token of a detached lease. It is a secret, so no message here quotes an argument. */

import type { Participant } from '../core/request/owner-info.ts'
import { EXIT_CODE, ExitError, usageError } from './exit.ts'

/** The format of `DetachedLease.token`, which starts with the fencing token. */
const TOKEN_PATTERN = /^([1-9]\d{0,15})\.[\w-]{22}$/

export const TOKEN_OPTION = {
  value: 'TOKEN',
  help: 'the output of holdfast acquire; default: HOLDFAST_TOKEN, which is not visible in the process list',
} as const

/**
 * Returns the token from `--token`, or else from HOLDFAST_TOKEN, or `undefined` if neither is set.
 *
 * @throws ExitError with code 64 if the token is empty or malformed.
 */
export function readToken(option: string | undefined): string | undefined {
  const source = option === undefined ? 'HOLDFAST_TOKEN' : '--token'
  // A token that has passed through a file or a CI variable may end in a line break.
  const token = (option ?? process.env['HOLDFAST_TOKEN'])?.trim()
  if (token === undefined || isToken(token)) return token
  throw usageError(
    `${source} is ${token === '' ? 'empty' : 'malformed'}; set it to the token that holdfast acquire printed`,
  )
}

/** Whether an argument has the format of a token. */
export function isToken(argument: string): boolean {
  return TOKEN_PATTERN.test(argument.trim())
}

/** @throws ExitError with code 64 if a token was passed in place of the lock name. */
export function checkNameIsNotToken(name: string): void {
  if (isToken(name))
    throw usageError(
      'the lock name looks like a token; pass the name here, and a token in --token or HOLDFAST_TOKEN',
    )
}

/** Whether HOLDFAST_TOKEN is the token of this holder. */
export function hasTokenOf({ fencingToken }: Participant): boolean {
  const token = process.env['HOLDFAST_TOKEN']?.trim() ?? ''
  return TOKEN_PATTERN.exec(token)?.[1] === String(fencingToken)
}

/** Creates the error for a well-formed token that does not hold the lock. */
export function tokenRejectedError(name: string, isForceReleased = false): ExitError {
  const reason = isForceReleased
    ? 'an operator force-released its lease'
    : 'its lease has expired or was released, or it belongs to another lock or server'
  return new ExitError(
    EXIT_CODE.leaseLost,
    `the token does not hold "${name}": ${reason}. No other holder was affected; see holdfast show`,
  )
}
