/** The first release of holdfast, built as it was published, so that its CLI starts as fast. */

import { execFileSync } from 'node:child_process'
import { mkdirSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { FIRST_RELEASE_COMMIT, extractSource } from '../../test/harness/baseline.ts'
import { type Build, CURRENT_BUILD } from '../../test/harness/costs/stage.ts'

/** Builds the first release in a new folder. */
export function buildRelease(folder: string): Build {
  mkdirSync(folder)
  extractSource(FIRST_RELEASE_COMMIT, folder, '.')
  symlinkSync(join(CURRENT_BUILD.folder, 'node_modules'), join(folder, 'node_modules'))
  // The path is that of the release.
  execFileSync(process.execPath, ['tools/build.mjs'], { cwd: folder, stdio: 'pipe' })
  // The CLI would leave a compile cache for this temporary folder in the user's home directory.
  return { folder, env: { NODE_COMPILE_CACHE: join(folder, 'compile-cache') } }
}
