/** Runs the entry point of each backend from the built package, against a real server. */

import { execFile } from 'node:child_process'
import { cpSync, mkdirSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { promisify } from 'node:util'
import { expect, test } from 'vitest'
import { BACKEND_SERVERS } from '../harness/helpers/backend-servers.ts'
import { bundle } from '../harness/helpers/bundle.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { createTempDirectory } from '../harness/helpers/workers.ts'

/** Each of these packages is enough for its backend. */
const PACKAGES: Readonly<Record<string, readonly string[]>> = {
  redis: ['ioredis', 'redis'],
  etcd: ['@bufbuild'],
  postgres: ['pg', 'postgres'],
  mysql: ['mysql2'],
  mongodb: ['mongodb'],
}

/** Creates a project that has only holdfast, croner and one other package. */
function createProject(packageName: string | undefined): string {
  const project = createTempDirectory()
  const installed = join(project, 'node_modules/holdfast')
  mkdirSync(installed, { recursive: true })
  // Through a link, holdfast would find the drivers of this repository.
  for (const name of ['dist', 'package.json'])
    cpSync(name, join(installed, name), { recursive: true })
  for (const name of packageName === undefined ? ['croner'] : ['croner', packageName])
    symlinkSync(resolve('node_modules', name), join(project, 'node_modules', name))
  return project
}

test.for(BACKEND_SERVERS)(
  'holdfast/%s locks with one driver installed, and from a bundle',
  async ([kind, start]) => {
    const { url } = closeAfterTest(await start())
    const program = `import { LockBusyError, connect } from 'holdfast/${kind}'
    const [first, second] = [connect(process.argv[2]), connect(process.argv[2])]
    const error = await first.run('a', () => second.acquire('a', { wait: 0 }).catch((error) => error))
    console.log(first.admin.backendKind, error instanceof LockBusyError)
    await Promise.all([first.close(), second.close()])`
    for (const packageName of PACKAGES[kind] ?? [undefined]) {
      const project = createProject(packageName)
      const run = async (code: string): Promise<string> => {
        writeFileSync(join(project, 'main.mjs'), code)
        return (await promisify(execFile)(process.execPath, ['main.mjs', url], { cwd: project }))
          .stdout
      }
      expect(await run(program), packageName).toBe(`${kind} true\n`)

      const { code, warnings } = await bundle(project, program)
      expect(warnings, packageName).toEqual([])
      rmSync(join(project, 'node_modules'), { recursive: true })
      expect(await run(code), packageName).toBe(`${kind} true\n`)
    }
  },
)
