/**
 * Builds the commands that messages suggest. A lock's name may come from a visitor, and an operator
 * may paste the command into sh, bash, zsh, fish, PowerShell or cmd.exe.
 */

import { escapeControlChars } from './escape.ts'

/** A word that every shell passes on as it is. PowerShell splits one at a comma. */
const PLAIN_PATTERN = /^[\w./][\w./:@+=-]*$/

/**
 * What a shell can still interpret in double quotes, the only quotes that all of them know:
 *
 * - `"`, `$`, a backtick, `!` and `%` end the quotes, or expand.
 * - PowerShell also ends them at a typographic quote.
 * - PowerShell drops them when it calls a `.cmd` file, which then acts on `&`, `|`, `<`, `>` and `^`.
 * - A backslash escapes the next character, unless that is a letter or a digit.
 */
const UNQUOTABLE_PATTERN = /["$`!%\u201C-\u201E&|<>^]|\\(?!\w)/

/**
 * Quotes an argument so that it means the same in every common shell.
 *
 * @returns `undefined` if no quoting does that, or if the text has invisible characters, which
 *   cannot be copied.
 */
export function quoteForShell(text: string): string | undefined {
  if (UNQUOTABLE_PATTERN.test(text) || escapeControlChars(text) !== text) return undefined
  return PLAIN_PATTERN.test(text) ? text : `"${text}"`
}

/** Quotes any printable text for sh, bash, zsh and fish. On Windows, the result is unsafe. */
export function quoteForPosixShell(text: string): string {
  // In single quotes, fish interprets a backslash, and PowerShell ends at a typographic quote.
  return text.replaceAll(/(['\u2018-\u201B\\]+)|[^'\u2018-\u201B\\]+/g, (run, special?: string) =>
    special ? `"${run.replaceAll('\\', '\\\\')}"` : `'${run}'`,
  )
}

/** What a command has in place of a name that cannot be quoted. */
export const NAME_PLACEHOLDER = 'PUT_NAME_HERE'

/** A lock's name, and the quoted form to use if no quoting suits all shells. */
export interface CommandName {
  readonly name: string
  readonly quotedName?: string | undefined
}

/**
 * Formats `holdfast COMMAND NAME OPTIONS --url URL`. A name or a URL that cannot be quoted is
 * replaced with a placeholder, which the operator fills in.
 *
 * @param url - The server's URL without its secrets.
 * @param options - Options that need no quotes, each after a space.
 */
export function formatCommand(
  command: string,
  { name, quotedName = NAME_PLACEHOLDER }: CommandName,
  url: string | undefined,
  options = '',
): string {
  const argument = quoteForShell(name) ?? quotedName
  const flags = url === undefined ? options : `${options} --url ${quoteUrl(url) ?? 'PUT_URL_HERE'}`
  // A name that looks like an option must come last, after `--`.
  return name.startsWith('-')
    ? `holdfast ${command}${flags} -- ${argument}`
    : `holdfast ${command} ${argument}${flags}`
}

/** Also accepts `&`, which separates the parameters. A URL comes from the operator, not a visitor. */
export function quoteUrl(url: string): string | undefined {
  if (quoteForShell(url.replaceAll('&', '?')) === undefined) return undefined
  return quoteForShell(url) ?? `"${url}"`
}
