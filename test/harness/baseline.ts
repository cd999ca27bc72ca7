/** Earlier versions of the source, from git. The upgrade tests and the benchmarks run them. */

import { execFileSync } from 'node:child_process'
import { fileURLToPath } from 'node:url'

/** The first release. If a test fails beside it, change the code and never this commit. */
export const BASELINE_COMMIT = '106a8da6da881bcd58dcab61b14518c6bd3c5c3a'

const root = fileURLToPath(new URL('../..', import.meta.url))

/**
 * Writes the `src/` of a commit, or another of its paths, into a folder.
 *
 * @throws If this copy lacks the commit, as a shallow clone does.
 */
export function extractSource(commit: string, folder: string, path = 'src'): void {
  const source = execFileSync('git', ['archive', commit, path], { cwd: root, maxBuffer: 2 ** 28 })
  execFileSync('tar', ['-x', '-C', folder], { input: source })
}
