/**
 * Builds the commands that messages suggest. A lock's name may come from a visitor, and an operator
 * may paste the command into sh, bash, zsh, fish, PowerShell or cmd.exe.
 */
import { stripControlChars } from './format.ts'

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
  if (UNQUOTABLE_PATTERN.test(text) || stripControlChars(text) !== text) return undefined
  return PLAIN_PATTERN.test(text) ? text : `"${text}"`
}

/**
 * Formats `holdfast COMMAND NAME OPTIONS --url URL`.
 *
 * @param url - The server's URL without its secrets. If it cannot be quoted, a placeholder stands
 *   for it, because without the option the command could reach another server.
 * @param options - Options that need no quotes, each after a space.
 * @returns `undefined` if the name cannot be quoted.
 */
export function formatCommand(
  command: string,
  name: string,
  url: string | undefined,
  options = '',
): string | undefined {
  const argument = quoteForShell(name)
  if (argument === undefined) return undefined
  const flags = url === undefined ? options : `${options} --url ${quoteForShell(url) ?? 'URL'}`
  // A name that looks like an option must come last, after `--`.
  return name.startsWith('-')
    ? `holdfast ${command}${flags} -- ${argument}`
    : `holdfast ${command} ${argument}${flags}`
}
