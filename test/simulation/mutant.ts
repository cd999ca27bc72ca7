/**
 * Plants known mistakes on purpose: a checker that never failed has not been tested.
 *
 * Each mistake is a textual patch in a copy of the sources. The text that it replaces must be there exactly once, or the run fails. So
 * the patches stay in step with the code.
 */
import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Library } from './library.ts'
import { REGISTER, loadLibrary } from './library.ts'

export interface Mutant {
  readonly name: string
  /** The mistake in words. */
  readonly mistake: string
  readonly patches: readonly Patch[]
  /** It must be caught within so many seeds. */
  readonly seedsMax: number
}

export interface Patch {
  readonly file: string
  readonly find: string
  readonly replace: string
}

/** Calls `work` with a copy of the sources that has this mistake in it. */
export async function withMutant<T>(
  mutant: Mutant,
  source: string,
  work: (library: Library) => Promise<T>,
): Promise<T> {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-mutant-'))
  try {
    const root = join(folder, 'src')
    cpSync(source, root, { recursive: true })
    cpSync(join(source, REGISTER), join(root, REGISTER))
    writeFileSync(join(folder, 'package.json'), '{ "type": "module" }')
    for (const [file, text] of patched(mutant, root)) writeFileSync(join(root, file), text)
    return await work(await loadLibrary(root))
  } finally {
    rmSync(folder, { recursive: true, force: true })
  }
}

/** The files that the mistake changes, with their new text. */
export function patched(
  { name, patches }: Pick<Mutant, 'name' | 'patches'>,
  root: string,
): ReadonlyMap<string, string> {
  const texts = new Map<string, string>()
  for (const { file, find, replace } of patches) {
    const text = texts.get(file) ?? readFileSync(join(root, file), 'utf8')
    const found = text.split(find).length - 1
    if (found !== 1)
      throw new Error(`mutant ${name}: ${file} has ${found} times, not once: ${find}`)
    texts.set(
      file,
      text.replace(find, () => replace),
    )
  }
  return texts
}
