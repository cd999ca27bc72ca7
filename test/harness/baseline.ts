/** Earlier versions of the source, from git. The upgrade tests and the benchmarks run them. */

import { execFileSync } from 'node:child_process'
import { fileURLToPath } from 'node:url'

/** Every later version must open its data. If one does not, change the code and never this commit. */
export const FIRST_RELEASE_COMMIT = '106a8da6da881bcd58dcab61b14518c6bd3c5c3a'
/** The version whose processes must work beside those of the current one. */
export const BASELINE_COMMIT = '48b91d549315145708eb115fa566618b0d43513c'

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
