/**
 * Builds the library and the `holdfast` CLI into dist, and the worker of `npm run verify` into
 * verify/dist, because it starts much faster when built.
 *
 * The library is CommonJS. `import` and `require` load the same files, so a program has only one
 * copy of it. Jest and older TypeScript projects can load nothing else, and CommonJS starts 10 ms
 * faster than ES modules.
 *
 * Users read `node_modules` when debugging, so only the dashboard page is minified.
 */
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import type { Plugin } from 'rolldown'
import { build, defineConfig } from 'rolldown'
import { generateManPage } from './tools/docs/manual.ts'
import { selectDeclarations } from './tools/declarations.ts'

const { exports } = JSON.parse(readFileSync('package.json', 'utf8')) as {
  exports: Record<string, string>
}
const entries = Object.values(exports).flatMap(
  (file) => /^\.\/dist\/(.+)\.js$/.exec(file)?.[1] ?? [],
)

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

const FILE =
  /readFileSync\(new URL\('(page\/app\.js|[\w./]+\.(?:lua|css))', import\.meta\.url\), 'utf8'\)/g
/** Inlines files into the code that reads them, because a user's bundler would not copy them. */
const files: Plugin = {
  name: 'files',
  transform: (code, id) =>
    code.replaceAll(FILE, (_, name: string) => {
      const text =
        name === 'page/app.js' ? page[0].code : readFileSync(join(dirname(id), name), 'utf8')
      // Redis never sees comment lines (see `script.ts`), and a minifier cannot remove them.
      const needed = name.endsWith('.lua') ? text.replaceAll(/^\s*(?:--.*)?\n/gm, '') : text
      return `\`${needed.replaceAll(/[\\`]|\$\{/g, String.raw`\$&`)}\``
    }),
}

/**
 * Replaces dynamic imports with `require`, which Jest supports. ES modules lack `require`, so
 * Node.js built-ins use `getBuiltinModule`, which still works if esbuild converts this package to
 * ESM.
 */
const requires: Plugin = {
  name: 'requires',
  renderChunk: (code) =>
    code
      .replaceAll(/\bimport\((?="[a-z])/g, 'require(')
      .replaceAll(/\brequire\((?="node:)/g, 'process.getBuiltinModule('),
}

/** Loads croner when the first job is defined. It would add 4 ms to the start of every program. */
const lazyCroner: Plugin = {
  name: 'lazy-croner',
  renderChunk: (code) =>
    code
      .replace('let croner = require("croner");\n', '')
      .replace('new croner.Cron(', 'new (require("croner").Cron)('),
}

const EXPORT_GETTER =
  /^Object\.defineProperty\(exports, "([\w$]+)", \{\s+enumerable: true,\s+get: function \(\) \{\s+return ([\w$]+);\s+\}\s+\}\);?\n?/gm
/**
 * Exports constants from shared chunks as plain properties. Rolldown emits a six-line getter for
 * each export in case it is reassigned, which adds 10 kB to `holdfast/file`.
 */
const plainExports: Plugin = {
  name: 'plain-exports',
  renderChunk(code, { isEntry }) {
    if (isEntry) return null
    const properties: string[] = []
    const rest = code.replaceAll(EXPORT_GETTER, (getter, name: string, local: string) => {
      if (code.includes(`\nlet ${local}`)) return getter
      properties.push(name === local ? name : `${name}: ${local}`)
      return ''
    })
    if (properties.length === 0) return null
    return `${rest}Object.assign(exports, { ${properties.join(', ')} });\n`
  },
}

const declarations: Plugin = {
  name: 'declarations',
  generateBundle() {
    for (const [name, source] of selectDeclarations('.types', entries))
      this.emitFile({ type: 'asset', fileName: `${name}.d.ts`, source })
    // The rest of the package is ES modules. This also sets the declarations' module format.
    this.emitFile({ type: 'asset', fileName: 'package.json', source: '{ "type": "commonjs" }\n' })
  },
}

mkdirSync('man', { recursive: true })
writeFileSync('man/holdfast.1', generateManPage())

/** The backends that have an entry point. */
const backends = entries.flatMap((name) => /^entries\/(.+)/.exec(name)?.[1] ?? [])
/** The modules that those entry points load at startup. */
const startupModules = new Set<string>()
const findStartupModules: Plugin = {
  name: 'startup-modules',
  buildEnd() {
    const addImports = (id: string): void => {
      for (const imported of this.getModuleInfo(id)!.importedIds) startupModules.add(imported)
    }
    for (const backend of backends)
      addImports(join(import.meta.dirname, `src/entries/${backend}.ts`))
    // The loop also visits the modules that it adds.
    for (const id of startupModules) addImports(id)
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
    plugins: [files, requires, lazyCroner, plainExports, declarations, findStartupModules],
    input: {
      ...Object.fromEntries(entries.map((name) => [name, `src/${name}.ts`])),
      'bin/main': 'src/cli/main.ts',
    },
    output: {
      ...output,
      format: 'cjs',
      dir: 'dist',
      cleanDir: true,
      codeSplitting: { groups: startupChunks },
    },
  },
  // The watchdog starts alongside every command, and has few dependencies.
  {
    ...common,
    input: { watchdog: 'src/cli/supervisor/watchdog.ts' },
    output: { ...output, format: 'cjs', dir: 'dist/bin' },
  },
  {
    ...common,
    plugins: [files],
    input: { worker: 'verify/fault-injection/worker.ts' },
    output: { ...output, dir: 'verify/dist', cleanDir: true },
  },
])
