/**
 * Builds the package into dist: the library and `holdfast`. The worker of `npm run verify` goes into verify/dist. Built, it starts much faster.
 *
 * The library is CommonJS. `import` and `require` load the same files, so a program has only one copy of it. Jest and older TypeScript
 * projects can load nothing else, and CommonJS starts ten milliseconds sooner than ES modules do.
 *
 * People look into `node_modules` when something is wrong. So only the page of the dashboard is made small.
 */
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import type { Plugin } from 'rolldown'
import { build, defineConfig } from 'rolldown'
import { agentIndex } from './test/docs/agents.ts'
import { manPage } from './test/docs/manual.ts'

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
  // Preact is the only code of others in the package.
  output: {
    format: 'iife',
    minify: true,
    postBanner: `/*\n${readFileSync('node_modules/preact/LICENSE', 'utf8')}*/`,
  },
})

const FILE =
  /readFileSync\(new URL\('(page\/app\.js|[\w./]+\.(?:lua|css))', import\.meta\.url\), 'utf8'\)/g
/** Puts files into the code that reads them, because a bundler of the user would leave them behind. */
const files: Plugin = {
  name: 'files',
  transform: (code, id) =>
    code.replaceAll(FILE, (_, name: string) => {
      const text =
        name === 'page/app.js' ? page[0].code : readFileSync(join(dirname(id), name), 'utf8')
      return `\`${text.replaceAll(/[\\`]|\$\{/g, String.raw`\$&`)}\``
    }),
}

/** `require` is what Jest knows, and what an ES module lacks: if esbuild makes one of this package, it still finds the modules of Node. */
const requires: Plugin = {
  name: 'requires',
  renderChunk: (code) =>
    code
      .replaceAll(/\bimport\((?="[a-z])/g, 'require(')
      .replaceAll(/\brequire\((?="node:)/g, 'process.getBuiltinModule('),
}

/**
 * Of the declarations that TypeScript has written, users need those that the entries import, directly or not. Private fields are left out, because
 * with them, a class only fits itself, and a monorepo may have two copies of this package.
 */
const declarations: Plugin = {
  name: 'declarations',
  generateBundle() {
    const needed = new Set(entries)
    // The loop also visits the files that it adds.
    for (const name of needed) {
      const source = readFileSync(`.types/${name}.d.ts`, 'utf8').replaceAll(/^ +#private;\n/gm, '')
      for (const [, path] of source.matchAll(/['"](\.[^'"]+)\.ts['"]/g))
        needed.add(join(dirname(name), path!))
      this.emitFile({ type: 'asset', fileName: `${name}.d.ts`, source })
    }
    // The rest of the package is ES modules. This also tells TypeScript how to read the declarations.
    this.emitFile({ type: 'asset', fileName: 'package.json', source: '{ "type": "commonjs" }\n' })
  },
}

writeFileSync('llms.txt', agentIndex())
mkdirSync('man', { recursive: true })
writeFileSync('man/holdfast.1', manPage())

/**
 * What `holdfast/file` needs at once, and what it needs on a network drive. These have files of their own, because a bundler of the user takes
 * whole files, and should not find the servers there.
 */
const light = new Set([join(import.meta.dirname, 'src/file.ts')])
const onDrives = new Set<string>()
const findLight: Plugin = {
  name: 'light',
  buildEnd() {
    // The loops also visit the modules that they add.
    for (const id of light)
      for (const needed of this.getModuleInfo(id)!.importedIds) light.add(needed)
    for (const id of light)
      for (const needed of this.getModuleInfo(id)!.dynamicallyImportedIds) onDrives.add(needed)
    for (const id of onDrives)
      for (const needed of this.getModuleInfo(id)!.importedIds) onDrives.add(needed)
  },
}

const common = { platform: 'node', external: /^(?!\w:)[@\w]/ } as const
const output = {
  ...{ minify: false, comments: { jsdoc: false }, chunkFileNames: 'shared/[name].js' },
  // A few files load more quickly than forty.
  codeSplitting: { groups: [{ name: 'common', minShareCount: 3 }] },
}

export default defineConfig([
  {
    ...common,
    plugins: [files, requires, declarations, findLight],
    input: {
      ...Object.fromEntries(entries.map((name) => [name, `src/${name}.ts`])),
      'bin/main': 'src/cli/main.ts',
    },
    output: {
      ...{ ...output, format: 'cjs', dir: 'dist', cleanDir: true },
      codeSplitting: {
        groups: [
          { name: 'core', test: (id) => light.has(id), priority: 2 },
          { name: 'drive', test: (id) => onDrives.has(id), priority: 1 },
          ...output.codeSplitting.groups,
        ],
      },
    },
  },
  // It starts beside every command, and needs little.
  {
    ...common,
    input: { watchdog: 'src/cli/supervisor/watchdog.ts' },
    output: { ...output, format: 'cjs', dir: 'dist/bin' },
  },
  {
    ...common,
    plugins: [files],
    input: { worker: 'verify/torture/worker.ts' },
    output: { ...output, dir: 'verify/dist', cleanDir: true },
  },
])
