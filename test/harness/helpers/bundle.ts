/** Bundles a program as a user's build would: minified, and into one ES module. */

import { writeFileSync } from 'node:fs'
import { isBuiltin } from 'node:module'
import { join } from 'node:path'
import { build } from 'rolldown'

export interface Bundle {
  readonly code: string
  /** The paths of the bundled files. */
  readonly files: readonly string[]
  /** The packages that the bundler looked for, apart from holdfast, in alphabetical order. */
  readonly packages: readonly string[]
  readonly warnings: readonly string[]
}

/** @param projectDirectory - Its `node_modules` has the packages that `program` may import. */
export async function bundle(projectDirectory: string, program: string): Promise<Bundle> {
  const input = join(projectDirectory, 'program.mjs')
  writeFileSync(input, program)
  const packages = new Set<string>()
  const warnings: string[] = []
  const recordPackage = (id: string): void => {
    if (id !== input && /^(?!holdfast)[@\w]/.test(id) && !isBuiltin(id)) packages.add(id)
  }
  const { output } = await build({
    input,
    platform: 'node',
    write: false,
    plugins: [{ name: 'record-packages', resolveId: recordPackage }],
    onLog: (_level, { message }) => void warnings.push(message),
    // The timing report depends on the load of the machine.
    checks: { pluginTimings: false },
    output: { minify: true, codeSplitting: false },
  })
  const [{ code, moduleIds }] = output
  const files = moduleIds.filter((id) => !id.startsWith('\0'))
  return { code, files, packages: [...packages].sort(), warnings }
}
