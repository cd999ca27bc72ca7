/**
 * Writes log messages to stderr and results to stdout, as text or, with `--json`, as JSON. It
 * escapes invisible characters, so callers pass names and errors as they are.
 */

import { isatty } from 'node:tty'
import { escapeControlChars, escapeMessage, toPrintableJson } from '../util/escape.ts'
import { EXIT_CODE, ExitError } from './exit.ts'
import { LogWriter } from './log-writer.ts'
import { print } from './terminal.ts'

/** The structured fields of a log message in `--json` mode. docs/cli.md lists the types. */
export interface CliEvent {
  readonly type: string
  readonly [field: string]: unknown
}

/** The command-line options that affect the output. `url` appears in suggested commands. */
interface OutputOptions {
  readonly json?: unknown
  readonly verbose?: unknown
  readonly quiet?: unknown
  readonly url?: unknown
}

let options: OutputOptions = {}
/** Whether the cursor is still on a progress line that has no trailing newline. */
let hasProgressLine = false
let isLogBlocking = true
const logWriter = new LogWriter((count) =>
  formatLog(`dropped ${count} messages, because stderr was not read`, { type: 'note' }),
)

/** Whether log messages go to a terminal as text. */
export function isInteractive(): boolean {
  return isatty(2) && !options.json
}

export function configureOutput(newOptions: OutputOptions): void {
  options = newOptions
}

/** Returns the value of `--url`, if it was passed. */
export function getUrlOption(): string | undefined {
  return options.url as string | undefined
}

/** Logs a message to stderr. `--quiet` does not suppress it, so no problem goes unreported. */
export function logInfo(message: string, event: CliEvent = { type: 'note' }): void {
  endProgressLine()
  writeLog(formatLog(message, event))
}

/** Logs progress or a normal outcome, which `--quiet` suppresses, except with `--json`. */
export function logUnlessQuiet(message: string, event?: CliEvent): void {
  if (options.json || !options.quiet) logInfo(message, event)
}

function formatLog(message: string, event: CliEvent): string {
  return options.json
    ? `${toPrintableJson({ ...event, message, at: new Date().toISOString() })}\n`
    : `holdfast: ${escapeMessage(message)}\n`
}

function writeLog(text: string): void {
  if (isLogBlocking && logWriter.isIdle) print(2, text)
  else logWriter.write(text)
}

/**
 * Selects whether a log message is written before the call returns, which is the default. A command
 * that waits for or holds a lock must not block, and then calls {@link flushLog} before it exits.
 */
export function setLogBlocking(isBlocking: boolean): void {
  isLogBlocking = isBlocking
}

/** Waits until all log messages are written, for `timeoutMs` at most. */
export function flushLog(timeoutMs: number): Promise<void> {
  return logWriter.flush(timeoutMs)
}

/** Logs a message only with `--verbose` or `--json`. */
export function logDebug(message: string, event?: CliEvent): void {
  if (options.json || options.verbose) logUnlessQuiet(message, event)
}

/** Logs a message only in a terminal, or with `--verbose` or `--json`. Cron would mail it. */
export function logUnlessUnattended(message: string, event?: CliEvent): void {
  if (isInteractive()) logInfo(message, event)
  else logDebug(message, event)
}

/** Overwrites the terminal's progress line. A long message is truncated instead of wrapped. */
export function updateProgressLine(message: string): void {
  writeLog(`\r\u001B[K\u001B[?7lholdfast: ${escapeControlChars(message)}\u001B[?7h`)
  hasProgressLine = true
}

/** Terminates the progress line with a newline, so that it stays on the screen. */
export function endProgressLine(): void {
  if (hasProgressLine) writeLog('\n')
  hasProgressLine = false
}

/**
 * Prints a command's result to stdout: `text` by default, or `value` with `--json`.
 *
 * @returns Whether all of it was written.
 */
export function printResult(text: string, value: unknown): boolean {
  return print(1, formatResult(text, value)) === undefined
}

/** Returns `text` by default, or `value` as JSON with `--json`. */
export function formatResult(text: string, value: unknown): string {
  if (options.json) return `${toPrintableJson(value, 2)}\n`
  return text.split('\n').map(escapeControlChars).join('\n')
}

/**
 * Prints the output of a command that has no other effect. A reader may stop early, as `head` does.
 *
 * @throws ExitError with code 74 if stdout cannot be written, as on a full disk.
 */
export function printOrThrow(text: string): void {
  const errorCode = print(1, text)
  if (errorCode === undefined || errorCode === 'EPIPE') return
  throw new ExitError(
    EXIT_CODE.outputFailed,
    `the output is incomplete (${errorCode}); check the file or the program that receives stdout`,
  )
}
