/** An earlier release of holdfast, which runs from its source in git. */

import { cpSync, mkdirSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { FIRST_RELEASE_COMMIT, extractSource } from '../../test/harness/baseline.ts'

const ROOT = fileURLToPath(new URL('../..', import.meta.url))

export const RELEASE = FIRST_RELEASE_COMMIT.slice(0, 8)

/** Checks out a release into a new folder. */
export function checkOutRelease(folder: string, commit = FIRST_RELEASE_COMMIT): void {
  mkdirSync(folder)
  extractSource(commit, folder)
  cpSync(join(ROOT, 'package.json'), join(folder, 'package.json'))
  symlinkSync(join(ROOT, 'node_modules'), join(folder, 'node_modules'))
}

/** Returns what to import in place of `holdfast`, given the folder of {@link checkOutRelease}. */
export function getReleaseModule(folder: string): string {
  return pathToFileURL(join(folder, 'src/index.ts')).href
}
