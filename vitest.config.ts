import { configDefaults, defineConfig } from 'vitest/config'
import { BaseSequencer } from 'vitest/node'

// Tests that start processes are named *.proc.test.ts. Most of them need dist/, so build first.
// `npm test` runs them one at a time.
//
// `npm test` runs the projects `unit` and `processes`, and `redis` and `etcd` if those servers are
// installed. `npm run test:all` runs `long` and `overload`, and `redis` and `etcd` again.
// tools/test.mjs starts them.
const startsProcesses = 'test/**/*.proc.test.ts'

/**
 * The process tests of `npm test`: they need no server, no root and no system package, and take
 * seconds.
 */
const quick = [
  'test/compatibility/package.proc.test.ts',
  'test/core/process-liveness.proc.test.ts',
  'test/backends/file/rotation.proc.test.ts',
]
/**
 * These start no process, but would take `npm test` past three minutes on two slow cores. They are
 * part of `npm run test:all`.
 */
const cpuHeavy = [
  'test/simulation/simulation.test.ts',
  'test/primitives/job/year.test.ts',
  'test/primitives/job/triggers.test.ts',
  'test/ui/poller.test.ts',
]
/** Saturates the machine, so it runs last and alone. */
const overload = 'test/verify/overload.proc.test.ts'
/** The conformance suite, run against real servers. */
const conformance = ['redis', 'etcd'].map((name) => ({
  name,
  include: [`test/conformance/${name}.proc.test.ts`],
}))

/**
 * Slow files, in the order in which they start. The CPU-bound ones (site, mutants, types) are
 * spaced out, so that they rarely overlap.
 */
const slowFiles = [
  'verify/faults',
  'recipes/scheduled-job',
  'backends/redis/replicas',
  'verify/proxies',
  'docs/site',
  'recipes/frameworks',
  'compatibility/upgrade/upgrade',
  'core/exit',
  'simulation/mutants',
  'verify/command',
  'backends/mongodb/server',
  'cli/watchdog',
  'conformance/postgres',
  'ui/page',
  'conformance/mongodb',
  'backends/external-deletion',
  'compatibility/types',
  'backends/outages',
  'observability/slow-acquire',
].map((name) => `/test/${name}.proc.test.ts`)
const startOrder = [...slowFiles, ...cpuHeavy, 'test/conformance/buggy-backends.test.ts']

/** Starts slow files first, so that no worker idles at the end. Vitest would go by file size. */
class LongestFirst extends BaseSequencer {
  override async sort(
    files: Parameters<BaseSequencer['sort']>[0],
  ): ReturnType<BaseSequencer['sort']> {
    const rank = ({ moduleId }: (typeof files)[number]): number => {
      const index = startOrder.findIndex((path) => moduleId.endsWith(path))
      return index === -1 ? startOrder.length : index
    }
    return (await super.sort(files)).sort((one, other) => rank(one) - rank(other))
  }
}

const common = {
  setupFiles: 'test/helpers/seed.ts',
  // The default is one second, in which a busy machine may not complete a single poll.
  expect: { poll: { timeout: 30_000 } },
} as const

const processes = {
  ...common,
  pool: 'forks',
  fileParallelism: false,
  // The conformance suite mostly waits for leases to expire, and runs alongside another project.
  maxConcurrency: 12,
  // Waits inside tests have their own timeouts. This one should end only hung tests, never slow
  // ones.
  testTimeout: 300_000,
  hookTimeout: 120_000,
} as const

const project = (name: string, include: readonly string[], exclude: readonly string[] = []) => ({
  test: {
    ...processes,
    name,
    include: [...include],
    exclude: [...configDefaults.exclude, ...exclude],
  },
})

export default defineConfig({
  test: {
    sequence: { sequencer: LongestFirst },
    reporters: ['default', './test/helpers/closing-line.ts'],
    projects: [
      {
        test: {
          ...common,
          name: 'unit',
          include: ['test/**/*.test.ts'],
          exclude: [...configDefaults.exclude, startsProcesses, ...cpuHeavy],
          // For speed, each worker runs all its files in one process, so tests must not leak state.
          isolate: false,
          // Some tests are CPU-bound, and share the machine with others.
          testTimeout: 600_000,
        },
      },
      project('processes', quick),
      ...conformance.map(({ name, include }) => project(name, include)),
      project(
        'long',
        [startsProcesses, ...cpuHeavy],
        [...quick, overload, ...conformance.flatMap(({ include }) => include)],
      ),
      { test: { ...project('overload', [overload]).test, sequence: { groupOrder: 1 } } },
    ],
  },
})
