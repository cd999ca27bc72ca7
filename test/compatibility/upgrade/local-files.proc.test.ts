/**
 * The first release locks in local files if it has no URL. Such a program upgrades by writing
 * `file:`, and must then exclude the old processes that are still running.
 */

import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { build } from 'rolldown'
import { expect, test } from 'vitest'
import { Host } from '../../harness/helpers/host.ts'
import { checkOutFirstRelease } from './versions.ts'

const firstRelease = checkOutFirstRelease()
// The CLI runs from source, except for its watchdog, which it reads as a bundle.
const supervisor = join(firstRelease, 'src/cli/supervisor')
await build({
  input: join(supervisor, 'watchdog.ts'),
  platform: 'node',
  output: { format: 'cjs', dir: supervisor },
})

/** A shell command line that holds `deploy` until the file `go` exists, or else exits with 75. */
type CreateHolder = (host: Host) => string

const HOLD = "-- sh -c 'echo holds; until [ -e go ]; do sleep 0.02; done'"

function library(name: string, module: string, target: string): CreateHolder {
  return (host) => {
    host.writeFile(
      `${name}.mjs`,
      `import { existsSync } from 'node:fs'
      import { setTimeout } from 'node:timers/promises'
      import { connect } from '${module}'
      const lease = await connect(${target}).tryAcquire('deploy')
      if (!lease) process.exit(75)
      console.log('holds')
      while (!existsSync('go')) await setTimeout(20)
      await lease.release()`,
    )
    return `node ${name}.mjs`
  }
}

const OLD: Record<string, CreateHolder> = {
  'connect()': library('old', pathToFileURL(join(firstRelease, 'src/index.ts')).href, ''),
  'holdfast run': () => `node ${join(firstRelease, 'src/cli/main.ts')} run deploy -n ${HOLD}`,
}
const NEW: Record<string, CreateHolder> = {
  "connect('file:')": library('new', 'holdfast', "'file:'"),
  'connect() of holdfast/file': library('new', 'holdfast/file', ''),
  'holdfast run --url file:': () => `holdfast run deploy -n --url file: ${HOLD}`,
  'HOLDFAST_URL=file: holdfast run': () => `env HOLDFAST_URL=file: holdfast run deploy -n ${HOLD}`,
}
const pairs = Object.keys(OLD).flatMap((old) => Object.keys(NEW).map((each) => [old, each]))

test.each(pairs)(
  'an old %s without a URL and a new %s exclude each other',
  async (old, current) => {
    for (const [first, second] of [
      [OLD[old]!, NEW[current]!],
      [NEW[current]!, OLD[old]!],
    ] as const) {
      const host = new Host('one')
      const holder = host.sh(first(host))
      await holder.waitForStdout('holds')
      expect(await host.sh(second(host)).ended).toMatchObject({ code: 75, stdout: '' })
      host.writeFile('go', '')
      expect(await holder.ended).toMatchObject({ code: 0 })
      expect(await host.sh(second(host)).ended).toMatchObject({ code: 0, stdout: 'holds\n' })
    }
  },
)
