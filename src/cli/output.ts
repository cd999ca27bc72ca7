/** Prints messages on stderr and answers on stdout: text for people or, with --json, objects for programs. */
import { isatty } from 'node:tty'
import { print } from './terminal.ts'

/** More fields of a message, for programs. docs/cli.md lists the types and their fields. */
export interface Event {
  readonly type: string
  readonly [field: string]: unknown
}

/** The typed options that change how messages look, and which commands they suggest. */
interface Manner {
  readonly json?: unknown
  readonly verbose?: unknown
  readonly quiet?: unknown
  readonly url?: unknown
}

let manner: Manner = {}

/** Whether messages are for somebody who looks at a terminal. */
export function isWatched(): boolean {
  return isatty(2) && !manner.json
}

/** Sets how messages are printed from now on. */
export function speak(how: Manner): void {
  manner = how
}

/** The `--url` that was typed. */
export function typedUrl(): string | undefined {
  return manner.url as string | undefined
}

/** Prints a message. With --quiet, only errors are printed. */
export function say(text: string, event: Event = { type: 'note' }): void {
  settle()
  if (manner.json)
    print(2, `${JSON.stringify({ ...event, message: text, at: new Date().toISOString() })}\n`)
  // `process.stderr` would make the command's stderr non-blocking, so we write to descriptor 2.
  else if (!manner.quiet || event.type === 'error') print(2, `holdfast: ${text}\n`)
}

/** Whether the last line on the terminal is one that `redraw` will replace. */
let isOpen = false

/** Replaces the message that this function showed last. The terminal cuts it off at its edge. */
export function redraw(text: string): void {
  if (!manner.quiet) print(2, `\r\u001B[K\u001B[?7lholdfast: ${text}\u001B[?7h`)
  isOpen = !manner.quiet
}

/** The message stays as it is. */
export function settle(): void {
  if (isOpen) print(2, '\n')
  isOpen = false
}

/** Prints a message that only people with --verbose and programs want. */
export function mention(text: string, event?: Event): void {
  if (manner.json || manner.verbose) say(text, event)
}

/** Prints the answer of a command: text or, with --json, `value`. */
export function answer(text: string, value: unknown): void {
  print(1, manner.json ? `${JSON.stringify(value, undefined, 2)}\n` : text)
}
