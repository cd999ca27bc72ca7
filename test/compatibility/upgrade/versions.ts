/** Versions of holdfast that the present one must work beside: an older one from git, and later ones, which are planted. All run from source. */
import { execFileSync } from 'node:child_process'
import { cpSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { afterAll } from 'vitest'
import { patched } from '../../simulation/mutant.ts'
import type { Patch } from '../../simulation/mutant.ts'

/**
 * Counts as the last release until there is one. Until then, a format, a rule or a function may still change. If a test here fails because of
 * that, name the commit that changed it.
 */
const FIRST = 'e104ae896c18'

const root = fileURLToPath(new URL('../../..', import.meta.url))

function git(...words: string[]): Buffer {
  return execFileSync('git', words, { cwd: root, maxBuffer: 2 ** 28 })
}

/** The folder of the last release, or of the commit that `npm run test:upgrade` names. */
export function before(): string {
  const chosen = process.env['HOLDFAST_BEFORE']
  try {
    const [release] = git('tag', '--merged', 'HEAD', '--list', 'v*', '--sort=-v:refname')
      .toString()
      .split('\n')
    const source = git('archive', chosen || release || FIRST, 'src')
    const folder = newFolder()
    execFileSync('tar', ['-x', '-C', folder], { input: source })
    return folder
  } catch (error) {
    if (chosen) throw error
    console.warn('this copy has no history of git, so the last release is not tested')
    return planted('the same', [])
  }
}

/** The folder of the present version with these changes. */
export function planted(name: string, patches: readonly Patch[]): string {
  const folder = newFolder()
  const source = join(folder, 'src')
  cpSync(join(root, 'src'), source, { recursive: true })
  for (const [file, text] of patched({ name, patches }, source))
    writeFileSync(join(source, file), text)
  return folder
}

/** A folder in which `test/helpers/worker.ts` runs the version in `src/`. */
function newFolder(): string {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-version-'))
  afterAll(() => rmSync(folder, { recursive: true }))
  for (const file of ['package.json', 'test/helpers/worker.ts', 'verify/torture/serve.ts'])
    cpSync(join(root, file), join(folder, file))
  symlinkSync(join(root, 'node_modules'), join(folder, 'node_modules'))
  mkdirSync(join(folder, 'dist'))
  writeFileSync(join(folder, 'dist/index.js'), "export * from '../src/index.ts'\n")
  return folder
}
