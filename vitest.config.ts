import { configDefaults, defineConfig } from 'vitest/config'
import { BaseSequencer } from 'vitest/node'

// A test that starts processes is named *.proc.test.ts. Most of them need dist/, so build first. In `npm test`, only one of them runs at a time.
//
// `npm test` runs the projects `unit` and `processes`, and `redis` and `etcd` if those servers are installed. `npm run test:all` runs the
// project `long`, and `redis` and `etcd` again. tools/test.mjs starts them.
const startsProcesses = 'test/**/*.proc.test.ts'

/** The process tests of `npm test`: they need no server, no root and no system package, and take seconds. */
const quick = [
  'test/compatibility/package.proc.test.ts',
  'test/core/process-liveness.proc.test.ts',
  'test/backends/file/rotation.proc.test.ts',
]
/** The suite that every backend passes, with a real server. */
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

/** Starts slow files first, so that no worker idles at the end. Vitest would go by file size. */
class LongestFirst extends BaseSequencer {
  override async sort(
    files: Parameters<BaseSequencer['sort']>[0],
  ): ReturnType<BaseSequencer['sort']> {
    const rank = ({ moduleId }: (typeof files)[number]): number => {
      const index = slowFiles.findIndex((path) => moduleId.endsWith(path))
      return index === -1 ? slowFiles.length : index
    }
    return (await super.sort(files)).sort((one, other) => rank(one) - rank(other))
  }
}

const common = {
  setupFiles: 'test/helpers/seed.ts',
  // The default is one second, in which a busy machine may not answer once.
  expect: { poll: { timeout: 30_000 } },
} as const

const processes = {
  ...common,
  pool: 'forks',
  fileParallelism: false,
  // The conformance suite mostly waits for leases to end, and runs beside another project.
  maxConcurrency: 12,
  // Waits inside a test have limits of their own. This limit ends a test that hangs, and never a slow one.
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
          exclude: [...configDefaults.exclude, startsProcesses],
          // Files share one process for each worker, because that is faster. So a test must leave nothing behind.
          isolate: false,
          // Some tests only compute, and share the machine with others.
          testTimeout: 600_000,
        },
      },
      project('processes', quick),
      ...conformance.map(({ name, include }) => project(name, include)),
      project(
        'long',
        [startsProcesses],
        [...quick, ...conformance.flatMap(({ include }) => include)],
      ),
    ],
  },
})
