/** What the command lines of the benchmarks have in common. */

/** Returns the choices that the command line names, or else all of them. */
export function select<T extends string>(
  choices: readonly T[],
  args: readonly string[],
): readonly T[] {
  const named = choices.filter((choice) => args.includes(choice))
  return named.length > 0 ? named : choices
}

/** Prints why the arguments are refused, and returns the exit code. */
export function refuse(message: string): number {
  console.error(message)
  return 64
}
