/**
 * Builds the library and the `holdfast` CLI into dist, and the worker of `npm run verify` into
 * test/robustness/dist, because it starts much faster when built.
 *
 * The library is CommonJS. `import` and `require` load the same files, so a program has only one
 * copy of it. Jest and older TypeScript projects can load nothing else, and CommonJS starts 10 ms
 * faster than ES modules.
 *
 * Users read `node_modules` when debugging, so only the dashboard page is minified.
 */

import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { defineConfig, type Plugin } from 'rolldown'
import { dts } from 'rolldown-plugin-dts'
import {
  commonJsManifest,
  lazyCroner,
  plainExports,
  requires,
} from './tools/build/commonjs-plugins.ts'
import { opaqueBackend, structuralClasses } from './tools/build/declaration-plugins.ts'
import { inlineFiles, LUA_SCRIPT, PAGE_SCRIPT, STYLE_SHEET } from './tools/build/inline-files.ts'
import { generateManPage } from './tools/docs/manual.ts'

const { exports } = JSON.parse(readFileSync('package.json', 'utf8')) as {
  exports: Record<string, string>
}
const entries = Object.values(exports).flatMap(
  (file) => /^\.\/dist\/(.+)\.js$/.exec(file)?.[1] ?? [],
)
const input = Object.fromEntries(entries.map((name) => [name, `./src/${name}.ts`]))

mkdirSync('man', { recursive: true })
writeFileSync('man/holdfast.1', generateManPage())

/** The backends that have an entry point. */
const backends = entries.flatMap(
  (name) => /^entry-points\/(?!store$|kubernetes$)(.+)/.exec(name)?.[1] ?? [],
)
/** The modules that those entry points load at startup. */
const startupModules = new Set<string>()
const findStartupModules: Plugin = {
  name: 'startup-modules',
  buildEnd() {
    const addImports = (id: string): void => {
      for (const imported of this.getModuleInfo(id)!.importedIds) startupModules.add(imported)
    }
    for (const backend of backends)
      addImports(join(import.meta.dirname, `src/entry-points/${backend}.ts`))
    // The loop also visits the modules that it adds.
    for (const id of startupModules) addImports(id)
    const foundBackends = new Set([...startupModules].map(getBackendOf))
    for (const backend of backends)
      if (!foundBackends.has(backend))
        this.error(
          `src/entry-points/${backend}.ts loads nothing from src/backends/${backend}/; update getBackendOf`,
        )
  },
}
const getBackendOf = (id: string): string | undefined =>
  backends.find((backend) => id.startsWith(join(import.meta.dirname, `src/backends/${backend}/`)))
/**
 * A user's bundler includes whole CommonJS files, so no chunk may mix backends. At startup, the
 * entry point of a backend loads `core` and one chunk of its own. Rolldown splits the remaining
 * modules by who imports them.
 */
const startupChunks = [
  { name: 'core', test: (id: string) => startupModules.has(id) && !getBackendOf(id), priority: 1 },
  ...backends.map((backend) => ({
    name: `${backend}-startup`,
    test: (id: string) => startupModules.has(id) && getBackendOf(id) === backend,
  })),
  // The metrics and the dashboard share different ones with the CLI, which would cost it more files
  // at startup.
  {
    name: 'status',
    test: /src[\\/]admin[\\/](status|statuses|release-command|next-step|unknown-outcome)\.ts$/,
  },
]

const common = { platform: 'node', external: /^(?!\w:)[@\w]/ } as const
const output = {
  ...{ minify: false, comments: { jsdoc: false }, chunkFileNames: 'shared/[name].js' },
  // A few chunks load faster than forty files.
  codeSplitting: { groups: [{ name: 'common', minShareCount: 3 }] },
}

export default defineConfig([
  {
    ...common,
    plugins: [
      inlineFiles(LUA_SCRIPT, STYLE_SHEET, PAGE_SCRIPT),
      requires,
      lazyCroner,
      plainExports,
      commonJsManifest,
      findStartupModules,
    ],
    input: { ...input, 'bin/main': 'src/cli/main.ts' },
    output: {
      ...output,
      format: 'cjs',
      dir: 'dist',
      codeSplitting: { groups: startupChunks },
    },
  },
  // The declarations of the entry points, and of all that they refer to.
  {
    ...common,
    plugins: [
      opaqueBackend,
      dts({ tsconfig: 'tsconfig.build.json', dtsOnly: true }),
      structuralClasses,
    ],
    input,
    output: { dir: 'dist', chunkFileNames: 'types/[name].js' },
  },
  // The watchdog starts alongside every command, and has few dependencies.
  {
    ...common,
    input: { watchdog: 'src/cli/supervisor/watchdog.ts' },
    output: { ...output, format: 'cjs', dir: 'dist/bin' },
  },
  {
    ...common,
    plugins: [inlineFiles(LUA_SCRIPT)],
    input: { worker: 'test/robustness/fault-injection/worker.ts' },
    output: { ...output, dir: 'test/robustness/dist' },
  },
])
