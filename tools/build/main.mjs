/** Runs rolldown.config.ts, and writes the files that have changed. */

import { join } from 'node:path'
import { build } from 'rolldown'
import { loadConfig } from 'rolldown/config'
import { syncFiles } from './sync-files.ts'

const builds = await loadConfig('rolldown.config.ts')
const files = new Map()
for (const options of builds) {
  const { output } = await build({ ...options, write: false })
  for (const { fileName, code, source } of output)
    files.set(join(options.output.dir, fileName), code ?? source)
}
const directories = builds.map(({ output }) => output.dir)
syncFiles(directories, files)
