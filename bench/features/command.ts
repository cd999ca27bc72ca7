/**
 * Measures the round trips, requests and CPU time of each feature, through the library, the CLI and
 * the dashboard's API. bench/features/README.md explains the results.
 *
 * `npm run bench -- features [SERVER …] [FEATURE …] [--quick] [--write]`
 *
 * - The servers are redis, etcd, postgres and mysql, which runs only its guard. The benchmark runs
 *   on Linux, and starts them itself. `npm run servers` installs them.
 * - The features are the bold words in the tables, such as multi-lock, tick or cli-run.
 *
 * The default is all of them, which takes about 11 minutes.
 *
 * `--quick` measures only the usual size, and briefly, which only shows that it works. `--write`
 * replaces the measured results in bench/results/ and in the tables, and keeps the others.
 */

import { join } from 'node:path'
import { type FeatureName, FEATURES, listFeatures } from '../../test/harness/costs/features.ts'
import { METERED_SERVERS, SERVER_KINDS, type ServerKind } from '../../test/harness/costs/servers.ts'
import { parseScriptArgs } from '../../test/harness/processes/parse-script-args.ts'
import { installPackages } from '../../tools/packages.mjs'
import {
  exitOnSignals,
  refuse,
  refuseMissingServers,
  refuseUnknown,
  RUN_OPTIONS,
  select,
} from '../lib/arguments.ts'
import { home } from '../lib/home.ts'
import { MACHINE } from '../lib/servers.ts'
import { buildRelease } from './build-release.ts'
import { measureFeature } from './measure.ts'
import { formatFeatureRows, formatFeaturesSections, writeFeaturesPage } from './page.ts'
import { PEERS } from './peers.ts'
import type { FeatureResult } from './results.ts'

/** Returns the exit code. */
export async function runFeatures(args: string[]): Promise<number> {
  const { values: options, positionals } = parseScriptArgs(import.meta.url, {
    args,
    allowPositionals: true,
    options: RUN_OPTIONS,
  })
  const allFeatures = Object.keys(FEATURES) as FeatureName[]
  refuseUnknown('server or feature', [...SERVER_KINDS, ...allFeatures], positionals)
  const features = select(allFeatures, positionals)
  const getFeatures = (group: ServerKind) =>
    listFeatures(group).filter((name) => features.includes(name))
  const groups = select(SERVER_KINDS, positionals).filter((each) => getFeatures(each).length > 0)
  if (groups.length === 0) refuse('these features run on other servers; name no server')
  if (options.write && options.quick) refuse('--write needs all sizes; leave out --quick')
  if (process.platform !== 'linux') refuse('the benchmark of features runs only on Linux')
  refuseMissingServers(groups, (group) => !METERED_SERVERS[group].isMissing)

  exitOnSignals()
  await installPackages('peers')
  const release = buildRelease(join(home, 'release'))
  let exitCode = 0
  for (const group of groups) {
    const server = await METERED_SERVERS[group].start()
    const measured: FeatureResult[] = []
    for (const name of getFeatures(group))
      try {
        console.error(`${name} on ${group} (after ${Math.round(process.uptime())} s)`)
        // The first feature also warms up the backend and its driver.
        const warmUpMs = measured.length === 0 ? 1000 : 150
        const peer = PEERS[name]?.[group]
        const setup = { server, release, peer, warmUpMs, isQuick: options.quick }
        const result = await measureFeature(name, setup)
        console.error(formatFeatureRows(result).join('\n'))
        measured.push(result)
      } catch (error) {
        const command = `npm run bench -- features ${group} ${name}`
        console.error(`not measured; repeat it with \`${command}\`:`, error)
        exitCode = 1
      }
    await server.end()
    const result = { group, machine: MACHINE, features: measured }
    console.log(`${formatFeaturesSections([result])}\n`)
    if (options.write) writeFeaturesPage([result])
  }
  return exitCode
}
