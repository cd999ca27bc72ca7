/**
 * Measures how far each backend goes. bench/growth/README.md explains the results.
 *
 * `npm run bench -- growth [PART …] [SERVER …] [--quick] [--write] [--simulated]`
 *
 * - `goodput`: the calls that one lock serves at 2, 6 and 12 times its capacity, and how evenly
 *   its replicas share them, beside `maxWaiters` and old clients. Needs Go and git's history.
 * - `clients`, `waiters`, `permits`, `held`: the server's CPU time and the rate of one busy lock,
 *   as the number of clients, waiters, permits or held locks grows.
 *
 * The default is every part on redis, etcd, postgres, mysql and mongodb, which takes about
 * 50 minutes, 36 of them for `goodput`. The benchmark runs on Linux, and starts the servers itself.
 * `npm run servers` installs them.
 *
 * `--quick` measures one short point of each line, which only shows that it works. `--write`
 * replaces the measured parts in bench/results/ and in the documentation, and keeps the others.
 * `--simulated` only prints the goodput of the defaults on simulated time, and needs no server.
 */

import { join } from 'node:path'
import { BASELINE_COMMIT } from '../../test/harness/baseline.ts'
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
import { hasGo } from '../lib/go.ts'
import { home } from '../lib/home.ts'
import { checkOutRelease } from '../lib/release.ts'
import { isInstalled } from '../lib/servers.ts'
import { measureCost } from './cost.ts'
import { PARTS } from './dimensions.ts'
import { measureGoodput } from './goodput.ts'
import { formatGrowthTable, writeGrowthPage } from './page.ts'
import type { GrowthResult } from './results.ts'
import { LOADS, planRuns } from './scenarios.ts'
import { formatSimulatedGoodput } from './simulated.ts'

const SERVERS = ['redis', 'etcd', 'postgres', 'mysql', 'mongodb'] as const

/** Returns the exit code. */
export async function runGrowth(args: string[]): Promise<number> {
  const { values: options, positionals } = parseScriptArgs(import.meta.url, {
    args,
    allowPositionals: true,
    options: { ...RUN_OPTIONS, simulated: { type: 'boolean', default: false } },
  })
  if (options.simulated) {
    console.log(await formatSimulatedGoodput())
    return 0
  }
  refuseUnknown('part or server', [...PARTS, ...SERVERS], positionals)
  const parts = select(PARTS, positionals)
  const groups = select(SERVERS, positionals)
  if (options.quick && options.write)
    refuse('the results of --quick mean nothing; leave out --quick or --write')
  if (process.platform !== 'linux') refuse('the growth benchmark runs only on Linux')
  refuseMissingServers(groups, isInstalled)
  if (parts.includes('goodput') && !hasGo)
    refuse('goodput adds network latency with a Go program; install Go')

  exitOnSignals()
  await installPackages('peers')
  const releaseFolder = join(home, 'release')
  if (parts.includes('goodput')) checkOutRelease(releaseFolder, BASELINE_COMMIT)
  const steps = parts.flatMap((part) => groups.map((group) => ({ part, group })))
  let exitCode = 0
  for (const [index, { part, group }] of steps.entries())
    try {
      const seconds = Math.round(process.uptime())
      console.error(`${part} on ${group} (${index + 1} of ${steps.length}, after ${seconds} s)`)
      const runs = planRuns(group).filter(({ load }) => !options.quick || load === LOADS.at(-1))
      const result: GrowthResult =
        part === 'goodput'
          ? {
              group,
              goodput: await measureGoodput(group, runs, { isQuick: options.quick, releaseFolder }),
            }
          : { group, [part]: await measureCost(group, part, options.quick) }
      if (!options.quick) console.log(`${formatGrowthTable([result], part)}\n`)
      if (options.write) writeGrowthPage([result])
    } catch (error) {
      console.error(
        `not measured; repeat it with \`npm run bench -- growth ${part} ${group}\`:`,
        error,
      )
      exitCode = 1
    }
  return exitCode
}
