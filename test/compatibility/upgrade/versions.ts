/**
 * The versions that the current one must interoperate with: older ones from git, and later ones
 * simulated by patches. All run from source.
 */

import { execFileSync } from 'node:child_process'
import {
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { afterAll } from 'vitest'
import { BASELINE_COMMIT, extractSource, FIRST_RELEASE_COMMIT } from '../../harness/baseline.ts'
import { applyPatches, type Patch } from '../../simulation/mutant.ts'

const root = fileURLToPath(new URL('../../..', import.meta.url))

function git(...args: string[]): Buffer {
  return execFileSync('git', args, { cwd: root })
}

/** Returns the directory of the first release, whose stored data every version must open. */
export function checkOutFirstRelease(): string {
  return checkOutPinned(FIRST_RELEASE_COMMIT)
}

/** Returns the directory of the baseline, which no tag and no setting replaces. */
export function checkOutBaseline(): string {
  return checkOutPinned(BASELINE_COMMIT)
}

function checkOutPinned(commit: string): string {
  try {
    return checkOut(commit)
  } catch (error) {
    if (process.env['HOLDFAST_REQUIRE_ALL'] === '1') throw error
    console.warn(`this copy lacks the history of git, so ${commit} is not tested`)
    return createPatchedVersion('the same', [])
  }
}

/**
 * Returns the name and the directory of each release to test beside: always the baseline, and also
 * the commit in `HOLDFAST_BEFORE`, or else the last release tag.
 */
export function checkOutReleases(): (readonly [name: string, directory: string])[] {
  const baseline = ['the baseline', checkOutBaseline()] as const
  const later = process.env['HOLDFAST_BEFORE'] || findLastTag()
  return later ? [baseline, [later, checkOut(later)]] : [baseline]
}

function findLastTag(): string | undefined {
  if (!existsSync(join(root, '.git'))) return undefined
  // Skip the tag that is being released, and sort a prerelease before its final version.
  const earlierTags = ['--merged', 'HEAD', '--no-contains', 'HEAD', '--list', 'v*']
  const tags = git('-c', 'versionsort.suffix=-', 'tag', ...earlierTags, '--sort=-v:refname')
  return tags.toString().split('\n')[0]
}

function checkOut(commit: string): string {
  const folder = createVersionFolder()
  extractSource(commit, folder)
  return folder
}

/** Returns a directory with the current version and these patches applied. */
export function createPatchedVersion(name: string, patches: readonly Patch[]): string {
  const folder = createVersionFolder()
  const source = join(folder, 'src')
  cpSync(join(root, 'src'), source, { recursive: true })
  for (const [file, text] of applyPatches({ name, patches }, source))
    writeFileSync(join(source, file), text)
  return folder
}

/** Creates a directory in which `test/harness/helpers/worker.ts` runs the version in its `src/`. */
function createVersionFolder(): string {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-version-'))
  afterAll(() => rmSync(folder, { recursive: true }))
  for (const file of [
    'package.json',
    'test/harness/helpers/worker.ts',
    'test/harness/processes/serve.ts',
  ])
    cpSync(join(root, file), join(folder, file))
  symlinkSync(join(root, 'node_modules'), join(folder, 'node_modules'))
  mkdirSync(join(folder, 'dist'))
  writeFileSync(join(folder, 'dist/index.js'), "export * from '../src/index.ts'\n")
  return folder
}

/** Imports a source file of a version. */
export function load(root: string, file: string): Promise<object> {
  return import(pathToFileURL(join(root, 'src', file)).href) as Promise<object>
}

/** Imports the internal `connect` of a version. `106a8da6` has it in another folder. */
export function loadConnect(root: string): Promise<object> {
  const folder = existsSync(join(root, 'src/connect')) ? 'connect' : 'entries'
  return load(root, `${folder}/connect.ts`)
}
