/**
 * The rules for imports, which CONTRIBUTING.md explains. The linter has the rules for
 * clocks, timers and random numbers.
 *
 * This reads text, and not a syntax tree. The sources are formatted, so an import statement starts
 * its line.
 */

import { globSync, readFileSync } from 'node:fs'
import { dirname, join, normalize } from 'node:path/posix'
import { expect, test } from 'vitest'

const BASE = 'contract|errors|util/.*|runtime/.*'
const SHARED = 'backend-kit/.*'
const ENGINE = 'backends/engine/.*'
/** Others import a backend by its index.ts or definition.ts, and its URL format by its url.ts. */
const BACKENDS = `${SHARED}|backends/\\w+/(?:index|definition|url)`
const ETCD_BASE = `${BASE}|${SHARED}|backends/etcd/key-space`
const REDIS_BASE = `${BASE}|${ENGINE}|${SHARED}|backends/redis/(?:errors|url)`
/** Only `drivers/index.ts` imports the adapters. */
const REDIS_DRIVERS = 'backends/redis/drivers/(?:clients|connection|index|load-driver|options)'
const FEATURES = 'core/.*|admin/.*|primitives/.*|jobs/.*'
const LIBRARY = `${BASE}|${ENGINE}|${FEATURES}|${BACKENDS}|telemetry/subscribe|http-status|index|locks|entries/(?:api|config|connect|create-connect|entry-point)`

/**
 * What each folder or file may import, apart from its own folder. The first matching row counts.
 */
const RULES: readonly (readonly [files: RegExp, imports: string])[] = [
  [/^(?:errors$|util\/)/, 'contract|errors|util/.*'],
  [/^backends\/(?:engine|shared)\//, BASE],
  [/^runtime\//, 'util/heap'],
  [/^core\/(?:request|transport)\//, BASE],
  [/^core\/lease\//, `${BASE}|core/(?:request|transport)/.*`],
  [/^core\/(?:shutdown|signal-handler)$/, `${BASE}|core/lease/.*`],
  [/^core\/wait\//, `${BASE}|core/(?:request|transport|lease)/.*|core/shutdown`],
  [/^core\//, `${BASE}|core/.*`],
  [/^admin\/(?:admin|status)$/, `${BASE}|${FEATURES}`],
  [/^admin\//, `${BASE}|core/.*`],
  [/^(?:primitives|jobs)\//, `${BASE}|core/.*|primitives/.*`],
  [/^backends\/(?:mysql\/|mongodb\/|file\/network-fs)/, `${BASE}|backends/(?:shared|cas)/.*`],
  [/^backends\/etcd\/key-space$/, 'nothing'],
  [/^backends\/etcd\/grpc\//, ETCD_BASE],
  [/^backends\/etcd\/queue\//, `${ETCD_BASE}|backends/etcd/grpc/.*`],
  [/^backends\/etcd\/notifications\//, `${ETCD_BASE}|backends/etcd/(?:queue|grpc)/.*`],
  [/^backends\/etcd\/requests\//, `${ETCD_BASE}|backends/etcd/(?:notifications|queue|grpc)/.*`],
  [/^backends\/redis\/drivers\//, REDIS_BASE],
  [/^backends\/redis\/queue\//, `${REDIS_BASE}|${REDIS_DRIVERS}`],
  [/^backends\/redis\/topology\//, `${REDIS_BASE}|${REDIS_DRIVERS}|backends/redis/queue/.*`],
  [
    /^backends\/redis\/diagnostics\//,
    `${REDIS_BASE}|${REDIS_DRIVERS}|backends/redis/(?:queue|topology)/.*`,
  ],
  [/^backends\//, `${BASE}|${ENGINE}|${SHARED}`],
  [
    /^fencing\//,
    `${BASE}|core/.*|${BACKENDS}|backends/\\w+/connection|backends/redis/drivers/(?:clients|connection|index)|backends/redis/errors|backends/etcd/key-space`,
  ],
  [/^(?:http-status|index|locks|entries\/|telemetry\/|testing\/|ui\/)/, LIBRARY],
  // Like a custom store, these reach the client only through `holdfast/store`.
  [/^stores\//, `entries/store|${SHARED}`],
  [/^cli\/kubernetes-backend$/, 'contract|entries/store|backends/kubernetes/(?:store|kubeconfig)'],
  [/^cli\//, `${LIBRARY}|ui/.*`],
  [/^/, 'nothing'],
]
const WITHOUT_NODE = /^(?:contract|errors|util\/|backends\/engine\/|backends\/shared\/(?!platform))/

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
  'backends/kubernetes/load-config': '@kubernetes/client-node',
  'jobs/cron': 'croner',
  'runtime/runtime': 'bun:ffi',
}

const IMPORTS =
  /^(?:import|export) (?:type )?(?:\w+,? )?(?:\{[^}]*\} |\*(?: as \w+)? )?from '(.+)'|^import '(.+)'|^(?! *(?:\/\/|\*)).*\bimport\('(.+?)'\)/gm

function resolveImport(file: string, target: string): string {
  return normalize(join(dirname(file), target)).replace(/\.ts$/, '')
}

/** @param file its path in `src/`, without the ending */
function mayImport(file: string, target: string): boolean {
  if (target.startsWith('node:')) return !WITHOUT_NODE.test(file)
  if (!target.startsWith('.')) return PACKAGES[file]?.split('|').includes(target) ?? false
  const path = resolveImport(file, target)
  const [ownFolder] =
    /^(?:backends\/(?:etcd\/|redis\/)?|stores\/|core\/|(?!core\/))\w+\//.exec(file) ?? []
  const [, imports] = RULES.find(([files]) => files.test(file))!
  return (
    (ownFolder !== undefined && path.startsWith(ownFolder)) ||
    new RegExp(`^(?:${imports})$`).test(path)
  )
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
  ['core/lease/lease', '../wait/acquire.ts'],
  ['core/dispatch/dispatcher', '../lease/releaser.ts'],
  ['core/shutdown', './wait/acquire.ts'],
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
  ['backends/engine/lock-table', 'node:path'],
  ['core/lease/lease', 'ioredis'],
  ['backends/kubernetes/store', '../../errors.ts'],
  ['backends/kubernetes/index', '../../entries/entry-point.ts'],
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
