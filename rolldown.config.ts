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
import { dirname, join } from 'node:path'
import { build, defineConfig, type Plugin } from 'rolldown'
import { dts } from 'rolldown-plugin-dts'
import { CheckedReplacer, type Replacement } from './tools/build/checked-replacer.ts'
import { generateManPage } from './tools/docs/manual.ts'

const { exports } = JSON.parse(readFileSync('package.json', 'utf8')) as {
  exports: Record<string, string>
}
const entries = Object.values(exports).flatMap(
  (file) => /^\.\/dist\/(.+)\.js$/.exec(file)?.[1] ?? [],
)
const input = Object.fromEntries(entries.map((name) => [name, `./src/${name}.ts`]))

const { output: page } = await build({
  input: 'src/ui/page/app.tsx',
  platform: 'browser',
  write: false,
  // Preact is the only third-party code in the package.
  output: {
    format: 'iife',
    minify: true,
    postBanner: `/*\n${readFileSync('node_modules/preact/LICENSE', 'utf8')}*/`,
  },
})

/** Creates a plugin that rewrites code, and fails the build if one of its patterns never matches. */
function createRewritePlugin(
  name: string,
  createHooks: (replacer: CheckedReplacer) => Pick<Plugin, 'transform' | 'renderChunk'>,
): Plugin {
  const replacer = new CheckedReplacer(`the plugin ${name} in rolldown.config.ts`)
  return { name, ...createHooks(replacer), generateBundle: () => replacer.assertAllMatched() }
}

/**
 * Inlines files into the code that reads them, because a user's bundler would not copy them.
 *
 * @param names - Match the files' relative paths. The build must read a file for each of them.
 */
function inlineFiles(...names: readonly RegExp[]): Plugin {
  const calls = names.map(
    ({ source }) =>
      new RegExp(
        String.raw`readFileSync\(new URL\('(${source})', import\.meta\.url\), 'utf8'\)`,
        'g',
      ),
  )
  return createRewritePlugin('files', (replacer) => ({
    transform(code, id) {
      const toLiteral = (_: string, name: string): string => {
        const text =
          name === 'page/app.js' ? page[0].code : readFileSync(join(dirname(id), name), 'utf8')
        // Redis never sees comment lines (see `script.ts`), and a minifier cannot remove them.
        const needed = name.endsWith('.lua')
          ? replacer.replaceAll(text, [/^\s*(?:--.*)?\n/gm, ''])
          : text
        return `\`${needed.replaceAll(/[\\`]|\$\{/g, String.raw`\$&`)}\``
      }
      return replacer.replaceAll(code, ...calls.map((call): Replacement => [call, toLiteral]))
    },
  }))
}
const LUA_SCRIPT = /[\w./]+\.lua/
const STYLE_SHEET = /[\w./]+\.css/
const PAGE_SCRIPT = /page\/app\.js/

/**
 * Replaces dynamic imports with `require`, which Jest supports. ES modules lack `require`, so
 * Node.js built-ins use `getBuiltinModule`, which still works if esbuild converts this package to
 * ESM.
 */
const requires = createRewritePlugin('requires', (replacer) => ({
  renderChunk: (code) =>
    replacer.replaceAll(
      code,
      [/\bimport\((?="[a-z])/g, 'require('],
      [/\brequire\((?="node:)/g, 'process.getBuiltinModule('],
    ),
}))

/** Loads croner when the first job is defined. It would add 4 ms to the start of every program. */
const lazyCroner = createRewritePlugin('lazy-croner', (replacer) => ({
  renderChunk: (code) =>
    replacer.replaceAll(
      code,
      ['let croner = require("croner");\n', ''],
      ['new croner.Cron(', 'new (require("croner").Cron)('],
    ),
}))

const EXPORT_GETTER =
  /^Object\.defineProperty\(exports, "([\w$]+)", \{\s+enumerable: true,\s+get: function \(\) \{\s+return ([\w$]+);\s+\}\s+\}\);?\n?/gm
/**
 * Exports constants from shared chunks as plain properties. Rolldown emits a six-line getter for
 * each export in case it is reassigned, which adds 10 kB to `holdfast/file`.
 */
const plainExports = createRewritePlugin('plain-exports', (replacer) => ({
  renderChunk(code, { isEntry }) {
    if (isEntry) return null
    const properties: string[] = []
    const collectConstant = (getter: string, name: string, local: string): string => {
      if (code.includes(`\nlet ${local}`)) return getter
      properties.push(name === local ? name : `${name}: ${local}`)
      return ''
    }
    const rest = replacer.replaceAll(code, [EXPORT_GETTER, collectConstant])
    if (properties.length === 0) return null
    return `${rest}Object.assign(exports, { ${properties.join(', ')} });\n`
  },
}))

/**
 * Replaces the members of `Backend` with a brand and `close`, so that the contract stays internal.
 * With a `unique symbol` as the brand, two copies of the package would be incompatible.
 */
const opaqueBackend = createRewritePlugin('opaque-backend', (replacer) => ({
  transform: {
    order: 'pre',
    filter: { id: /contract\.ts$/ },
    handler: (code) =>
      replacer.replaceAll(code, [
        /^export interface Backend \{[^]*?^\}/gm,
        `export interface Backend {
  /** Exists only for the compiler. */
  readonly '~holdfast': 'Backend'
  /** Closes the backend and its store. Close its clients first. */
  close(): Promise<void>
}`,
      ]),
  },
}))

/**
 * Removes private fields from the declarations. They make a class nominally typed, and a monorepo
 * may have two copies of the package.
 */
const structuralClasses = createRewritePlugin('structural-classes', (replacer) => ({
  renderChunk: (code) => replacer.replaceAll(code, [/^\s+#private;\n/gm, '']),
}))

/** The rest of the package is ES modules. This also sets the declarations' module format. */
const commonJsManifest: Plugin = {
  name: 'commonjs-manifest',
  generateBundle() {
    this.emitFile({ type: 'asset', fileName: 'package.json', source: '{ "type": "commonjs" }\n' })
  },
}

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
  // The metrics need only some of these, which would cost the CLI another file at startup.
  { name: 'status', test: /src[\\/]admin[\\/](status|statuses|release-command)\.ts$/ },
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
