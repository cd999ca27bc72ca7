import { existsSync, mkdirSync, readFileSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'

/**
 * Makes the directories contain exactly these files, and leaves unchanged files untouched. Most npm
 * scripts build first, while a demo or a test in another terminal may be loading dist/.
 *
 * @param files - The text of each file, by a path that starts with one of the directories.
 */
export function syncFiles(
  directories: readonly string[],
  files: ReadonlyMap<string, string>,
): void {
  for (const directory of directories.filter(existsSync))
    for (const entry of readdirSync(directory, { recursive: true, withFileTypes: true })) {
      const path = join(entry.parentPath, entry.name)
      if (!entry.isDirectory() && !files.has(path)) rmSync(path, { force: true })
    }
  for (const [path, text] of files) {
    if (existsSync(path) && readFileSync(path, 'utf8') === text) continue
    mkdirSync(dirname(path), { recursive: true })
    writeFileSync(path, text)
  }
}
