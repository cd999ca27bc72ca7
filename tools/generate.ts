/**
 * Regenerates the committed files that derive from the sources.
 *
 *   npm run generate            all but the screens and the demo
 *   npm run generate proto      etcd's messages, from src/backends/etcd/grpc/proto/etcd.proto
 *   npm run generate manual     the CLI reference in docs/, and test/public-api.txt
 *   npm run generate api        docs/api, from the doc comments
 *   npm run generate screens    the images of the terminal and the dashboard in docs/images. Needs
 *                               tmux, Chromium and Redis, and takes two minutes
 *   npm run generate demo       docs/images/demo.svg, from a run of the demo
 */

import { execFileSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { parseScriptArgs } from '../test/harness/processes/parse-script-args.ts'
import { generateProto, PROTO_DIRECTORY } from './build/proto.ts'
import { generateFiles } from './docs/manual.ts'
import { recordDemo } from './docs/record-demo.ts'
import { installPackages } from './packages.mjs'

function runScript(path: string): void {
  execFileSync(process.execPath, [path], { stdio: 'inherit' })
}

const GENERATORS: Readonly<Record<string, () => Promise<void>>> = {
  async proto() {
    await installPackages('checks')
    generateProto(PROTO_DIRECTORY)
  },
  async manual() {
    for (const [path, text] of generateFiles()) writeFileSync(path, text)
  },
  async api() {
    // The formatter wraps the code of the reference.
    await installPackages('site', 'checks')
    runScript('site/reference/main.ts')
  },
  async demo() {
    writeFileSync('docs/images/demo.svg', await recordDemo())
  },
  async screens() {
    await installPackages('integrations')
    runScript('test/cli/screens.ts')
    runScript('test/ui/screens.ts')
  },
}

const { positionals } = parseScriptArgs(import.meta.url, { allowPositionals: true })
const unknown = positionals.find((name) => !Object.hasOwn(GENERATORS, name))
if (unknown !== undefined) {
  console.error(`Cannot generate '${unknown}'. Choose from: ${Object.keys(GENERATORS).join(', ')}`)
  process.exit(64)
}
// The screens and the demo differ in every run, so they are only recorded on request.
for (const name of positionals.length > 0 ? positionals : ['proto', 'manual', 'api']) {
  console.log(`generating: ${name}`)
  await GENERATORS[name]!()
}
