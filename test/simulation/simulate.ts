import { execFile } from 'node:child_process'
import { promisify } from 'node:util'

/** The arguments with which Node.js runs `npm run simulate`. */
export const SIMULATE_ARGS: readonly string[] = ['test/simulation/main.ts']

/**
 * Runs `npm run simulate`, and returns its output.
 *
 * @param signal - The test's signal, which ends the process if the test times out.
 * @throws If a guarantee was violated or a mutant survived. The error includes the output.
 */
export async function simulate(signal: AbortSignal, ...args: string[]): Promise<string> {
  const command = [...SIMULATE_ARGS, ...args]
  return (await promisify(execFile)(process.execPath, command, { signal })).stdout
}
