/**
 * Injects known bugs, because a checker that has never failed is untested.
 *
 * Each mutant is a textual patch to a copy of the sources. The replaced text must occur exactly
 * once or the run fails, which keeps the patches in sync with the code.
 */

import { cpSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { type Library, loadLibrary, REGISTER_PATH } from './library.ts'

export interface Mutant {
  readonly name: string
  /** A description of the bug. */
  readonly description: string
  readonly patches: readonly Patch[]
  /** The mutant must be detected within this many seeds. */
  readonly maxSeeds: number
  /** The first of those seeds. Defaults to 1. One that has caught the mutant saves a long search. */
  readonly firstSeed?: number
}

export interface Patch {
  readonly file: string
  readonly find: string
  readonly replace: string
}

/** Calls `work` with a library that has this mutant applied. */
export function withMutant<T>(
  mutant: Pick<Mutant, 'name' | 'patches'>,
  source: string,
  work: (library: Library) => Promise<T>,
): Promise<T> {
  return withMutatedSources(mutant, source, async (root) => work(await loadLibrary(root)))
}

/** Calls `work` with the path of a temporary copy of the sources that has this mutant applied. */
export async function withMutatedSources<T>(
  mutant: Pick<Mutant, 'name' | 'patches'>,
  source: string,
  work: (root: string) => Promise<T>,
): Promise<T> {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-mutant-'))
  try {
    const root = join(folder, 'src')
    cpSync(source, root, { recursive: true })
    symlinkSync(join(source, '../node_modules'), join(folder, 'node_modules'))
    cpSync(join(source, REGISTER_PATH), join(root, REGISTER_PATH))
    writeFileSync(join(folder, 'package.json'), '{ "type": "module" }')
    for (const [file, text] of applyPatches(mutant, root)) writeFileSync(join(root, file), text)
    return await work(root)
  } finally {
    rmSync(folder, { recursive: true, force: true })
  }
}

/** Returns the files that the mutant changes, with their new content. */
export function applyPatches(
  { name, patches }: Pick<Mutant, 'name' | 'patches'>,
  root: string,
): ReadonlyMap<string, string> {
  const contents = new Map<string, string>()
  for (const { file, find, replace } of patches) {
    const text = contents.get(file) ?? readFileSync(join(root, file), 'utf8')
    const matchCount = text.split(find).length - 1
    if (matchCount !== 1)
      throw new Error(`mutant ${name}: ${file} has ${matchCount} times, not once: ${find}`)
    contents.set(
      file,
      text.replace(find, () => replace),
    )
  }
  return contents
}
