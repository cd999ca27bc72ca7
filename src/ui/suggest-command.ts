/** Prepares the commands that the page offers, so that each runs as it is copied. */

import { type CommandName, quoteForPosixShell, quoteForShell, quoteUrl } from '../util/shell.ts'
import type { ShellCommand } from './api-types.ts'

/** What a suggested command needs. Without a URL there is none, as it might reach another server. */
export interface CommandTarget {
  readonly prefix: string
  /** With `…` in place of its secrets. */
  readonly url: string | undefined
}

/** @param format - Returns the text of the command, if there is one. */
export function suggestCommand(
  { prefix, url }: CommandTarget,
  shortName: string,
  format: (name: CommandName, url: string | undefined) => string | undefined,
): ShellCommand | undefined {
  const name = prefix + shortName
  // A terminal would act on a control character, which only another program can have stored.
  if (url === undefined || /\p{Cc}/u.test(name)) return undefined
  const needsUrlVariable = url.includes('…') || quoteUrl(url) === undefined
  const isPosixOnly = quoteForShell(name) === undefined
  const quotedName = isPosixOnly ? quoteForPosixShell(name) : undefined
  const text = format({ name, quotedName }, needsUrlVariable ? undefined : url)
  return text === undefined ? undefined : { text, needsUrlVariable, isPosixOnly }
}
