/**
 * The rules for imports in `src/`, which CONTRIBUTING.md explains. The linter has the rules for clocks, timers and random numbers.
 *
 * This reads text, and not a syntax tree. The sources are formatted, so an import statement starts its line.
 */
import { globSync, readFileSync } from 'node:fs'
import { dirname, join, normalize } from 'node:path/posix'
import { expect, test } from 'vitest'

const BASE = 'problems|contract|time/.*'
const SHARED = 'backends/shared/.*'
/** Others import a backend by its index.ts, and the format of its addresses by its url.ts. */
const BACKENDS = `${SHARED}|backends/\\w+/(?:index|url)`
const LIBRARY = `${BASE}|queue/.*|core/.*|primitives/.*|${BACKENDS}|connect|index|locks|settings`

/** The files that each folder or file may import, apart from its own folder. The first row that fits counts. */
const RULES: readonly (readonly [files: RegExp, imports: string])[] = [
  [/^(?:queue|core|backends\/shared)\//, BASE],
  [/^primitives\//, `${BASE}|core/.*`],
  [/^backends\/(?:mysql\/|mongodb\/|file\/drive)/, `${BASE}|backends/(?:shared|register)/.*`],
  [/^backends\//, `${BASE}|queue/.*|${SHARED}`],
  [/^guards\//, `${BASE}|core/.*|${BACKENDS}|backends/\\w+/connection`],
  [/^(?:connect|file|index|locks|settings|adapters\/|testing\/|ui\/)/, LIBRARY],
  [/^cli\//, `${LIBRARY}|ui/.*`],
  [/^/, 'nothing'],
]
const WITHOUT_NODE = /^(?:contract|problems|queue\/|backends\/shared\/(?!platform))/

/** Packages of the user, our one dependency, and a module that only Bun has. One file may import each. */
const PACKAGES: Readonly<Record<string, string>> = {
  'adapters/otel': '@opentelemetry/api',
  'adapters/prometheus': 'prom-client',
  'backends/shared/clients': 'ioredis|redis|pg|postgres|mysql2/promise|mongodb',
  'cli/hold/task': 'cross-spawn',
  'time/runtime': 'bun:ffi',
}

const IMPORTS =
  /^(?:import|export) (?:type )?(?:\w+,? )?(?:\{[^}]*\} |\*(?: as \w+)? )?from '(.+)'|^import '(.+)'|^(?! *(?:\/\/|\*)).*\bimport\('(.+?)'\)/gm

/** @param file its path in `src/`, without the ending */
function mayImport(file: string, target: string): boolean {
  if (target.startsWith('node:')) return !WITHOUT_NODE.test(file)
  if (!target.startsWith('.')) return PACKAGES[file]?.split('|').includes(target) ?? false
  const path = normalize(join(dirname(file), target)).replace(/\.ts$/, '')
  const [own] = /^(?:backends\/)?\w+\//.exec(file) ?? []
  const [, imports] = RULES.find(([files]) => files.test(file))!
  return (own !== undefined && path.startsWith(own)) || new RegExp(`^(?:${imports})$`).test(path)
}

test('every import in src/ keeps the rules of its folder', () => {
  const files = globSync('**/*.ts', { cwd: 'src' }).map((path) => path.replaceAll('\\', '/').replace(/\.ts$/, ''))
  const imports = files.flatMap((file) => {
    // The types of a package are free: nothing is loaded for them.
    const text = readFileSync(`src/${file}.ts`, 'utf8').replaceAll(/^import type .* from '(?!\.|node:).*'$/gm, '')
    return [...text.matchAll(IMPORTS)].map((found) => [file, found.slice(1).join('')] as const)
  })
  expect(imports.length).toBeGreaterThan(500)
  const broken = imports.filter(([file, target]) => !mayImport(file, target))
  expect(broken.map(([file, target]) => `src/${file}.ts may not import ${target}`)).toEqual([])
})

test.each([
  ['core/lease', '../primitives/mutex.ts'],
  ['backends/file/index', '../memory/index.ts'],
  ['guards/redis', '../backends/redis/messages.ts'],
  ['queue/table', 'node:path'],
  ['core/lease', 'ioredis'],
])('%s may not import %s', (file, target) => {
  expect(mayImport(file, target)).toBe(false)
})
