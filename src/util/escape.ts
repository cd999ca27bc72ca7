/** Keeps users' text from controlling a terminal, forging a log entry or showing a token. */

/** Control and format characters, line separators, and unpaired surrogates. */
const INVISIBLE = String.raw`[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Cs}]`
/** The scripts from Arabic to Sinhala, and emoji. A joiner or non-joiner changes their shapes. */
const JOINABLE = String.raw`[\u0600-\u0DFF\p{Extended_Pictographic}\p{Emoji_Modifier}\uFE0F]`

/**
 * Replaces the characters that could control a terminal, change the reading order, or make two
 * names look the same. A joiner within a Persian word or an emoji is part of the spelling, and stays.
 */
function replaceInvisible(text: string, replace: (character: string) => string): string {
  // Compiling the full pattern takes longer than an uncontended lock acquisition.
  if (!/[^ -~]/.test(text)) return text
  const joiner = String.raw`(?<=${JOINABLE})[\u200C\u200D]${JOINABLE}`
  return text.replace(new RegExp(`(?!${joiner})${INVISIBLE}`, 'gu'), replace)
}

/** Removes invisible characters, for a text such as a label that need not be exact. */
export function stripControlChars(text: string): string {
  return replaceInvisible(text, () => '')
}

/** Replaces invisible characters with their code points, so that distinct names look distinct. */
export function escapeControlChars(text: string): string {
  return replaceInvisible(text, (each) => `⟨${each.codePointAt(0)!.toString(16)}⟩`)
}

/**
 * Escapes the message of an error or a log entry, which may quote a name, a server or a user. Lines
 * after the first are indented, so that none can pass for an entry of its own.
 */
export function escapeMessage(message: string): string {
  return message
    .split('\n')
    .map(escapeControlChars)
    .join('\n')
    .replaceAll(/\n(?=[^\n ])/g, '\n  ')
}

/** Like `JSON.stringify`, but also escapes the invisible characters above U+001F. */
export function toPrintableJson(value: unknown, indent?: number): string {
  const escape = (unit: string): string => `\\u${unit.charCodeAt(0).toString(16).padStart(4, '0')}`
  // A line break in a string is escaped already, so each one that is left is indentation.
  return replaceInvisible(JSON.stringify(value, undefined, indent), (each) =>
    each === '\n' ? each : each.split('').map(escape).join(''),
  )
}

/** Replaces anything that could be the token of a detached lease. */
export function redactTokens(text: string): string {
  return text.replaceAll(/\d{1,16}\.[\w-]{22}[\w.-]*/g, '<token>')
}
