/** What the command lines of the benchmarks have in common. */

/** The options for `parseArgs` that most benchmarks have. */
export const RUN_OPTIONS = {
  quick: { type: 'boolean', default: false },
  write: { type: 'boolean', default: false },
} as const

/** Returns the choices that the command line names, or else the defaults. */
export function select<T extends string>(
  choices: readonly T[],
  args: readonly string[],
  defaults: readonly T[] = choices,
): readonly T[] {
  const named = choices.filter((choice) => args.includes(choice))
  return named.length > 0 ? named : defaults
}

/** Prints why the arguments are refused, and exits. */
export function refuse(message: string): never {
  console.error(message)
  process.exit(64)
}

/** @param kind - What the arguments name, such as `part or server`. */
export function refuseUnknown(
  kind: string,
  known: readonly string[],
  args: readonly string[],
): void {
  const unknown = args.find((arg) => !known.includes(arg))
  if (unknown !== undefined)
    refuse(`unknown ${kind} ${unknown}; expected one of: ${known.join(', ')}`)
}

export function refuseMissingServers<T extends string>(
  groups: readonly T[],
  isInstalled: (group: T) => boolean,
): void {
  const missing = groups.find((group) => !isInstalled(group))
  if (missing) refuse(`the server for ${missing} is missing; see "Test servers" in tools/README.md`)
}

/** Lets the `exit` handlers clean up after a signal, which by default would skip them. */
export function exitOnSignals(): void {
  for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => process.exit(1))
}
