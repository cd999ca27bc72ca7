/**
 * The rules for imports. The linter has the rules for clocks, timers and random numbers.
 *
 * This reads text, and not a syntax tree. The sources are formatted, so an import statement starts
 * its line.
 */

import { globSync, readFileSync } from 'node:fs'
import { dirname, join, normalize } from 'node:path/posix'
import { expect, test } from 'vitest'

/**
 * The layers of `src/`, from the bottom up. A folder may import itself, the folders before it in its
 * row, and the rows in `above`. Folders that are joined by `|` import none of each other.
 */
const ROWS: Readonly<Record<string, { readonly folders: string; readonly above?: string }>> = {
  leaves: { folders: 'contract|util' },
  base: { folders: 'errors|runtime command log validation', above: 'leaves' },
  core: {
    folders: 'core/request|core/dispatch core/lease core/shutdown core/wait core',
    above: 'leaves base',
  },
  features: { folders: 'primitives jobs admin locks', above: 'leaves base core' },
  toolkit: { folders: 'queue|backend-kit store', above: 'leaves base' },
  backends: { folders: 'backends', above: 'leaves base toolkit' },
  fencing: { folders: 'fencing', above: 'leaves base core toolkit backends' },
  api: {
    folders: 'telemetry connect entry-points index',
    above: 'leaves base core features toolkit backends',
  },
  tools: { folders: 'testing|ui cli', above: 'leaves base core features toolkit backends api' },
}
/** The layers within a backend, in the same notation. The files at its top may import all of them. */
const BACKEND_LAYERS: Readonly<Record<string, string>> = {
  etcd: 'grpc queue notifications requests',
  redis: 'drivers queue topology diagnostics',
}
/** What the rows above `fencing` may import of a backend. */
const BACKEND_SURFACE = /^backends\/\w+\/(?:index|definition|url)$/
/** A guard shares a backend's drivers, errors and namespaces, but not its queue. */
const BACKEND_FOR_GUARDS = /^backends\/\w+\/(?:drivers\/)?[^/]+$/
const DRIVER_ADAPTER = /\/drivers\/(?:ioredis|node-redis)/
const WITHOUT_NODE = /^(?:contract|command|util|errors|log|queue|backend-kit)\b/

/**
 * Packages of the user, our dependencies, and a module that only Bun has, with the files that may
 * import them.
 */
const PACKAGES: Readonly<Record<string, string>> = {
  'telemetry/otel': '@opentelemetry/api',
  'telemetry/prometheus': 'prom-client',
  'backends/etcd/grpc/proto/etcd_pb': '@bufbuild/protobuf/wire',
  'backends/etcd/grpc/rpc': '@bufbuild/protobuf/wire',
  'backends/mongodb/load-driver': 'mongodb',
  'backends/mysql/load-driver': 'mysql2',
  'backends/postgres/load-driver': 'pg|postgres',
  'backends/redis/drivers/load-driver': 'ioredis|redis',
  'cli/supervisor/task': 'cross-spawn',
  'backends/kubernetes/load-driver': '@kubernetes/client-node',
  'jobs/cron': 'croner',
  'runtime/runtime': 'bun:ffi',
}

const IMPORTS =
  /^(?:import|export) (?:type )?(?:\w+,? )?(?:\{[^}]*\} |\*(?: as \w+)? )?from '(.+)'|^import '(.+)'|^(?! *(?:\/\/|\*)).*\bimport\('(.+?)'\)/gm

function resolveImport(file: string, target: string): string {
  return normalize(join(dirname(file), target)).replace(/\.ts$/, '')
}

/** Whether `later` comes after `earlier` in a list such as `a|b c`. */
function isAfter(order: string, later: string, earlier: string): boolean {
  const findIndex = (name: string) =>
    order.split(' ').findIndex((each) => each.split('|').includes(name))
  return findIndex(earlier) !== -1 && findIndex(earlier) < findIndex(later)
}

/** Returns the folder of a file, or the name of a file at the top of `src/`, and its row. */
function locate(file: string): { readonly folder: string; readonly row: string | undefined } {
  const [folder = ''] = /^core\/[^/]+(?=\/)|^[^/]+/.exec(file) ?? []
  const row = Object.keys(ROWS).find((name) => ROWS[name]!.folders.split(/[ |]/).includes(folder))
  return { folder, row }
}

function mayImportWithinBackends(file: string, path: string): boolean {
  const [, backend = '', layer = '', isInLayer] = file.split('/')
  const [, targetBackend, targetLayer = '', isTargetInLayer] = path.split('/')
  if (backend !== targetBackend) return false
  if (!isInLayer || layer === targetLayer) return true
  if (!isTargetInLayer) return !/^(?:index|definition|backend)$/.test(targetLayer)
  return isAfter(BACKEND_LAYERS[backend] ?? '', layer, targetLayer)
}

/** @param file its path in `src/`, without the ending */
function mayImport(file: string, target: string): boolean {
  if (target.startsWith('node:')) return !WITHOUT_NODE.test(file)
  if (!target.startsWith('.')) return PACKAGES[file]?.split('|').includes(target) ?? false
  const path = resolveImport(file, target)
  const [from, to] = [locate(file), locate(path)]
  if (!from.row || !to.row) return false
  if (to.row === 'backends') {
    if (DRIVER_ADAPTER.test(path) && dirname(file) !== dirname(path)) return false
    if (from.row === 'backends') return mayImportWithinBackends(file, path)
    if (!(from.row === 'fencing' ? BACKEND_FOR_GUARDS : BACKEND_SURFACE).test(path)) return false
  }
  const { folders, above = '' } = ROWS[from.row]!
  if (from.row !== to.row) return above.split(' ').includes(to.row)
  return from.folder === to.folder || isAfter(folders, from.folder, to.folder)
}

/**
 * Returns each import in a folder as the importing file, without its extension, and the specifier.
 */
function readImports(folder: string): (readonly [file: string, target: string])[] {
  const files = globSync('**/*.ts', { cwd: folder }).map((path) =>
    path.replaceAll('\\', '/').replace(/\.ts$/, ''),
  )
  return files.flatMap((file) => {
    // Importing the types of a package loads nothing.
    const text = readFileSync(`${folder}/${file}.ts`, 'utf8').replaceAll(
      /^import type (?:\{[^}]*\}|.*) from '(?!\.|node:).*'$/gm,
      '',
    )
    return [...text.matchAll(IMPORTS)].map((match) => [file, match.slice(1).join('')] as const)
  })
}

/**
 * Returns the imports that are part of a cycle, including imports of types. Each has the form `a >
 * b`.
 */
function findCyclicImports(folder: string): string[] {
  const edges = readImports(folder)
    .filter(([, target]) => target.startsWith('.'))
    .map(([from, target]) => ({ from, to: resolveImport(from, target) }))
  const edgesByFile = Map.groupBy(edges, ({ from }) => from)
  const cyclic = edges.filter(({ from, to }) => {
    const reachable = new Set([to])
    // The loop also visits the files that it adds.
    for (const file of reachable)
      for (const edge of edgesByFile.get(file) ?? []) reachable.add(edge.to)
    return reachable.has(from)
  })
  return [...new Set(cyclic.map(({ from, to }) => `${from} > ${to}`))]
}

test.each(['src', 'test', 'bench'])('%s/ has no import cycles', (folder) => {
  expect(findCyclicImports(folder)).toEqual([])
})

test('every import in src/ keeps the rules of its folder', () => {
  const imports = readImports('src')
  expect(imports.length).toBeGreaterThan(500)
  const violations = imports.filter(([file, target]) => !mayImport(file, target))
  expect(violations.map(([file, target]) => `src/${file}.ts may not import ${target}`)).toEqual([])
})

test.each([
  ['core/lease/lease', '../../primitives/mutex.ts'],
  ['core/lease/lease', '../wait/waiter.ts'],
  ['core/dispatch/dispatcher', '../lease/releaser.ts'],
  ['core/shutdown/shutdown', '../wait/waiter.ts'],
  ['core/deadlock-detector', '../primitives/mutex.ts'],
  ['backends/etcd/grpc/watches', '../queue/keys.ts'],
  ['backends/etcd/queue/queues', '../notifications/key-watch.ts'],
  ['backends/etcd/notifications/key-watch', '../requests/positions.ts'],
  ['backends/etcd/requests/appender', '../index.ts'],
  ['backends/redis/drivers/ioredis', '../topology/sentinel.ts'],
  ['backends/redis/topology/sentinel', '../drivers/ioredis.ts'],
  ['core/slow-acquire', '../admin/admin.ts'],
  ['jobs/status', '../admin/health-checker.ts'],
  ['primitives/election', '../jobs/log.ts'],
  ['primitives/election', '../telemetry/otel.ts'],
  ['jobs/coordinator', '../telemetry/subscribe.ts'],
  ['backends/file/index', '../memory/index.ts'],
  ['fencing/redis', '../backends/redis/queue/notifications.ts'],
  ['queue/lock-table', 'node:path'],
  ['core/lease/lease', 'ioredis'],
  ['backends/kubernetes/store', '../../entry-points/store.ts'],
  ['util/format', '../errors/errors.ts'],
  ['util/format', '../contract.ts'],
  ['store/backend', '../backends/mysql/index.ts'],
  ['connect/connect', '../backends/redis/queue/batch.ts'],
  ['unlisted/file', '../contract.ts'],
  ['backends/kubernetes/index', '../../connect/select-backend.ts'],
])('%s may not import %s', (file, target) => {
  expect(mayImport(file, target)).toBe(false)
})

/** The part of the harness that needs no Vitest. */
const SHARED_HARNESS = /^test\/harness\/(?!helpers\/)/
/** Commands such as `npm run verify` run these files without Vitest. */
const WITHOUT_VITEST =
  /^(?!test\/|examples\/)|^test\/(?:harness\/(?!helpers\/)|robustness\/(?!tests\/))/

/**
 * The layers outside `src/`: shared test code belongs in `test/harness/`.
 *
 * @param file - Its path from the repository's root.
 */
function respectsLayers(file: string, target: string): boolean {
  if (/^vitest\b/.test(target)) return !WITHOUT_VITEST.test(file)
  if (!target.startsWith('.')) return true
  const path = resolveImport(file, target)
  if (path.startsWith('bench/')) return /^(?:test\/)?bench\//.test(file)
  if (!path.startsWith('test/') || SHARED_HARNESS.test(path)) return true
  if (WITHOUT_VITEST.test(file) && !WITHOUT_VITEST.test(path)) return false
  if (path.startsWith('test/robustness/')) return file.startsWith('test/robustness/')
  return path.startsWith('test/harness/') || !file.startsWith('test/harness/')
}

test('the tests and the benchmarks share code only through the harness, and nothing else imports them', () => {
  const files = globSync(
    [
      '{test,bench,tools,examples,site,site/.vitepress}/**/*.{ts,tsx,mjs,vue}',
      'rolldown.config.ts',
    ],
    { exclude: (path) => /\b(?:node_modules|dist)$/.test(path) },
  ).map((path) => path.replaceAll('\\', '/'))
  expect(files.length).toBeGreaterThan(300)
  const broken = files.flatMap((file) =>
    [...readFileSync(file, 'utf8').matchAll(IMPORTS)]
      .map((found) => found.slice(1).join(''))
      .filter((target) => !respectsLayers(file, target))
      .map((target) => `${file} may not import ${target}`),
  )
  expect(broken).toEqual([])
})

test.each([
  ['test/harness/servers/redis.ts', 'vitest'],
  ['test/harness/servers/redis.ts', '../helpers/seed.ts'],
  ['test/harness/helpers/jobs.ts', '../../advice/helpers.ts'],
  ['test/robustness/main.ts', '../../bench/lib/page.ts'],
  ['bench/main.ts', '../test/harness/helpers/seed.ts'],
  ['bench/faults/main.ts', '../../test/robustness/report.ts'],
  ['test/simulation/run.ts', '../robustness/timeline.ts'],
  ['test/robustness/tests/history.test.ts', '../../../bench/lib/page.ts'],
  ['rolldown.config.ts', './test/docs/pages.ts'],
  ['site/playground/world.ts', '../../test/harness/helpers/seed.ts'],
])('%s may not import %s', (file, target) => {
  expect(respectsLayers(file, target)).toBe(false)
})
