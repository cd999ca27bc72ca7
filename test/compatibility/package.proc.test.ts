/** The package as a user gets it: packed, and installed into a project. */

import { execFileSync, spawnSync } from 'node:child_process'
import {
  cpSync,
  globSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { pages, readHeadings, readLinks, readPage, toAnchor } from '../../tools/docs/pages.ts'
import { type Bundle, bundle } from '../harness/helpers/bundle.ts'
import { install, pack, type Tarball } from '../harness/helpers/package.ts'

/** The folder of the user's project. */
let projectDirectory: string
let packed: Tarball

beforeAll(() => {
  projectDirectory = mkdtempSync(join(tmpdir(), 'holdfast-package-'))
  packed = pack(projectDirectory)
  install(projectDirectory, packed.filename)
  // Some adapters need these packages of the user.
  for (const name of ['@opentelemetry', 'prom-client'])
    symlinkSync(resolve('node_modules', name), join(projectDirectory, 'node_modules', name))
})

afterAll(() => rmSync(projectDirectory, { recursive: true, force: true }))

test('the docs name the file that npm pack creates', () => {
  const text = pages.map(readPage).join('\n')
  for (const [file] of text.matchAll(/holdfast-[\d.]+\.tgz/g)) expect(file).toBe(packed.filename)
})

const subpaths = Object.keys(
  (JSON.parse(readFileSync('package.json', 'utf8')) as { exports: object }).exports,
)
  .map((path) => path.replace('.', 'holdfast'))
  .filter((name) => !name.endsWith('.json'))

test('holdfast loads none of the adapters', () => {
  const loaded = runInProject(
    `require('holdfast'); console.log(Object.keys(require.cache).join('\\n'))`,
    'commonjs',
  )
  expect(loaded).toContain('dist/index.js')
  expect(loaded).not.toContain('dist/telemetry/')
})

test.each([
  ['memory:', false],
  ['file:./locks', false],
  ['redis://127.0.0.1:1', false],
  ['etcd://127.0.0.1:1', true],
])('only etcd loads the Protocol Buffers library: %s', (url, isLoaded) => {
  const program = `const locks = require('holdfast').connect('${url}')
    locks.admin.inspect('a').catch(() => {}).then(() => console.log(Object.keys(require.cache).join()))`
  expect(runInProject(program, 'commonjs').includes('@bufbuild')).toBe(isLoaded)
})

test('holdfast/file is three files, and its first lock loads no server backend and no needless Node module', () => {
  const listed = `[Object.keys(require.cache).filter((path) => /holdfast.dist/.test(path)).length, process.moduleLoadList.join()]`
  const program = `const { connect } = require('holdfast/file'); const locks = connect('file:./light')
    locks.run('a', () => console.log(JSON.stringify(${listed}))).then(() => locks.close())`
  const [files, modules] = JSON.parse(runInProject(program, 'commonjs')) as [number, string]
  expect(files).toBe(3)
  expect(modules).toContain('NativeModule net')
  expect(modules).not.toMatch(/NativeModule (?:zlib|http|worker_threads)\b/)
})

/**
 * For each entry point: the size in kB of its minified bundle without drivers, whether it needs the
 * folder `src/store/`, and the packages that it imports besides
 * croner.
 */
const BUNDLES = [
  { backend: 'redis', recordedKb: 386, folders: [], packages: ['ioredis', 'redis'] },
  { backend: 'etcd', recordedKb: 430, folders: [], packages: ['@bufbuild/protobuf/wire'] },
  { backend: 'postgres', recordedKb: 367, folders: [], packages: ['pg', 'postgres'] },
  { backend: 'mysql', recordedKb: 350, folders: ['store'], packages: ['mysql2'] },
  { backend: 'mongodb', recordedKb: 334, folders: ['store'], packages: ['mongodb'] },
  { backend: 'file', recordedKb: 349, folders: ['store'], packages: [] },
]

describe.each(BUNDLES)(
  'the entry point for $backend',
  ({ backend, recordedKb, folders, packages }) => {
    let result: Bundle
    beforeAll(async () => {
      result = await bundle(projectDirectory, `export { connect } from 'holdfast/${backend}'`)
    })

    test('is bundled without another backend', () => {
      // The build starts the code of each source file with a comment that names the file.
      const code = result.files.map((file) => readFileSync(file, 'utf8')).join('')
      const included = code.match(/(?<=^\/\/ src\/backends\/)\w+|(?<=^\/\/ src\/)store(?=\/)/gm)
      expect(new Set(included)).toEqual(new Set([backend, ...folders, 'memory']))
    })

    test('makes a bundler look for no other driver, and causes no warning if its own is missing', () => {
      expect(result.packages).toEqual([...packages, 'croner'].sort())
      expect(result.warnings).toEqual([])
    })

    test('has a bundle within a tenth of its recorded size', () => {
      const sizeKb = Buffer.byteLength(result.code) / 1000
      expect(sizeKb).toBeLessThan(recordedKb * 1.1)
      // Record a smaller size, too, or the bundle could grow back unnoticed.
      expect(sizeKb).toBeGreaterThan(recordedKb * 0.9)
    })

    test('has the very same exports as holdfast, apart from connect', () => {
      const program = `const main = require('holdfast'), entry = require('holdfast/${backend}')
      console.log(Object.keys({ ...main, ...entry }).filter((name) => main[name] !== entry[name]).join())`
      expect(runInProject(program, 'commonjs')).toBe('connect\n')
    })
  },
)

test('a bundle of holdfast/store has no backend for a server or for files, and no driver', async () => {
  const result = await bundle(projectDirectory, `export { connect } from 'holdfast/store'`)
  const code = result.files.map((file) => readFileSync(file, 'utf8')).join('')
  const included = code.match(/(?<=^\/\/ src\/backends\/)\w+|(?<=^\/\/ src\/)store(?=\/)/gm)
  expect(new Set(included)).toEqual(new Set(['store', 'memory']))
  expect(result.packages).toEqual(['croner'])
  expect(Buffer.byteLength(result.code) / 1000).toBeLessThan(325)
})

test('a bundle of holdfast/fencing has no backend for an SQL database', async () => {
  const { files } = await bundle(projectDirectory, `export * from 'holdfast/fencing'`)
  const code = files.map((file) => readFileSync(file, 'utf8')).join('')
  expect(code).toMatch(/^\/\/ src\/fencing\/sql\.ts/m)
  expect(code.match(/^\/\/ src\/backends\/(?:postgres|mysql)\/.*/gm)).toBeNull()
})

test('holdfast/kubernetes loads its client at the first use, and says how to install it', () => {
  const program = `const locks = require('holdfast/kubernetes').connect('kubernetes://')
    locks.acquire('a').catch(({ code, message }) => console.log(code, message))`
  expect(runInProject(program, 'commonjs')).toMatch(
    /^INVALID_CONFIG .*npm install @kubernetes\/client-node/,
  )
})

test('if that client throws while it loads, the error says why', () => {
  const scope = join(projectDirectory, 'node_modules/@kubernetes')
  onTestFinished(() => rmSync(scope, { recursive: true }))
  mkdirSync(join(scope, 'client-node'), { recursive: true })
  writeFileSync(join(scope, 'client-node/index.js'), `throw new TypeError('no zstd')`)
  const program = `const locks = require('holdfast/kubernetes').connect('kubernetes://')
    locks.acquire('a').catch(({ code, message }) => console.log(code, message))`
  expect(runInProject(program, 'commonjs')).toMatch(
    /^INVALID_CONFIG .*no zstd.*npm install @kubernetes/,
  )
})

test('only holdfast/kubernetes includes the Kubernetes store', async () => {
  const includesStore = async (names: readonly string[]): Promise<boolean> => {
    const program = names.map((name, index) => `export * as entry${index} from '${name}'`)
    const { files } = await bundle(projectDirectory, program.join('\n'))
    return files.some((file) => readFileSync(file, 'utf8').includes('// src/backends/kubernetes/'))
  }
  expect(await includesStore(subpaths.filter((name) => name !== 'holdfast/kubernetes'))).toBe(false)
  expect(await includesStore(['holdfast/kubernetes'])).toBe(true)
})

test.each(subpaths)('import and require of %s give the same names', (name) => {
  const required = runInProject(
    `console.log(Object.keys(require('${name}')).sort().join())`,
    'commonjs',
  )
  // `import` also returns the whole module, under two names.
  const names = `const { default: _, 'module.exports': __, ...names } = await import('${name}')`
  const imported = runInProject(`${names}; console.log(Object.keys(names).sort().join())`, 'module')
  expect(required).not.toBe('\n')
  expect(imported).toBe(required)
})

test.each(subpaths)(
  'the classes of %s have their names, which frameworks write into logs',
  (name) => {
    const renamed = `Object.entries(require('${name}')).filter(([key, it]) => /^class\\b/.test(it) && it.name !== key)`
    expect(runInProject(`console.log(${renamed}.length)`, 'commonjs')).toBe('0\n')
  },
)

test('the package holds what users need, and nothing else', () => {
  const { files } = packed
  const folders = new Set(files.map((file) => file.split('/', 1).join()))
  expect([...folders].sort()).toEqual([
    'CHANGELOG.md',
    'LICENSE',
    'README.md',
    'SECURITY.md',
    'bin',
    'dist',
    'docs',
    'examples',
    'llms.txt',
    'man',
    'package.json',
  ])
  const recipes = globSync('examples/recipes/*')
  const sources = files.filter((file) => /\.tsbuildinfo$|\.d\.ts\.map$|(?<!\.d)\.ts$/.test(file))
  expect(sources.filter((file) => !recipes.includes(file))).toEqual([])
  expect(files.filter((file) => /verify|robustness|harness\//.test(file))).toEqual([])
  expect(files.filter((file) => file.startsWith('examples/')).sort()).toEqual([
    'examples/monitoring/alerts.yml',
    'examples/monitoring/grafana.json',
    ...recipes.sort(),
  ])
})

test('the package has each page and section that its messages, alerts and llms.txt name', () => {
  const installed = join(projectDirectory, 'node_modules/holdfast')
  // The README's links become absolute in a release, and test/docs checks those of the guides.
  const sources = packed.files.filter((file) => !/\.(?:md|map)$|^package\.json$/.test(file))
  const findLinks = (file: string): string[] => {
    // The man page escapes its hyphens.
    const text = readFileSync(join(installed, file), 'utf8').replaceAll('\\-', '-')
    return text.match(/(?<![\w/])docs\/[\w/-]+\.md(?:#[\w-]+)?/g) ?? []
  }
  const isBroken = (link: string): boolean => {
    const [page = '', anchor] = link.split('#')
    if (!packed.files.includes(page)) return true
    const anchors = readHeadings(join(installed, page)).map(toAnchor)
    return anchor !== undefined && !anchors.includes(anchor)
  }
  for (const kind of [/^dist\/.*\.js$/, /alerts\.yml$/, /^llms\.txt$/])
    expect(sources.filter((file) => kind.test(file)).flatMap(findLinks), kind.source).not.toEqual(
      [],
    )
  expect(sources.flatMap(findLinks).filter(isBroken)).toEqual([])
})

test('the package has each English guide and reference page that its pages link to', () => {
  const targets = packed.files
    .filter((file) => file.endsWith('.md'))
    .flatMap((page) => readLinks(page).map(({ path }) => path))
    .filter((path) => /^docs\/(?!zh\/).*\.md$/.test(path))
  expect(targets).toContainEqual(expect.stringMatching(/^docs\/api\//))
  expect(targets.filter((path) => !packed.files.includes(path))).toEqual([])
})

test('TypeScript reads the declarations without the package of any client', () => {
  const declarations = packed.files.filter(
    (file) => file.endsWith('.d.ts') && !/\/telemetry\/(?:otel|prometheus)\./.test(file),
  )
  const imports = declarations.flatMap((file) =>
    [
      ...readFileSync(join(projectDirectory, 'node_modules/holdfast', file), 'utf8').matchAll(
        /^(?:im|ex)port (?:.* from )?['"]([@\w].+)['"]/gm,
      ),
    ].map(([, name]) => `${file}: ${name}`),
  )
  expect(imports).toContain('dist/ui/index.d.ts: node:http')
  expect(imports.filter((line) => !line.includes(': node:'))).toEqual([])
})

test('the three dependencies have caret ranges, and nothing installed has an install script', () => {
  const { dependencies, optionalDependencies } = JSON.parse(
    readFileSync(join(projectDirectory, 'node_modules/holdfast/package.json'), 'utf8'),
  ) as Record<string, unknown>
  expect({ dependencies, optionalDependencies }).toEqual({
    dependencies: { '@bufbuild/protobuf': '^2.17.0', croner: '^11.2.3', 'cross-spawn': '^8.0.0' },
  })
  expect(readFileSync(join(projectDirectory, 'package-lock.json'), 'utf8')).not.toContain(
    'hasInstallScript',
  )
})

test.each([
  ['a clone', 'src', 'run npm run build'],
  ['an installed package', 'docs', 'without --ignore-scripts'],
])('the command of %s that is not built says what to do', (_, folder, advice) => {
  const directory = mkdtempSync(join(projectDirectory, 'unbuilt-'))
  cpSync('bin', join(directory, 'bin'), { recursive: true })
  mkdirSync(join(directory, folder))
  const { status, stderr } = spawnSync(process.execPath, [join(directory, 'bin/holdfast.cjs')])
  expect(String(stderr)).toContain(advice)
  expect(status).toBe(70)
})

const CLIENTS = [
  ['redis', 'ioredis', 'ioredis or redis'],
  ['postgres', 'pg', 'pg or postgres'],
  ['mysql', 'mysql2', 'mysql2'],
  ['mongodb', 'mongodb', 'mongodb'],
] as const

/** Runs `holdfast ls` against a closed port. */
function runLs(scheme: string): ReturnType<typeof spawnSync> {
  const url = `${scheme}://me:secret@127.0.0.1:1/${scheme === 'redis' ? '' : 'shop'}`
  const command = [
    join(projectDirectory, 'node_modules/holdfast/bin/holdfast.cjs'),
    'ls',
    '--url',
    url,
  ]
  return spawnSync(process.execPath, command, { cwd: projectDirectory, encoding: 'utf8' })
}

test.each(CLIENTS)(
  '%s: without its client, the error says how to install it',
  (scheme, client, alternatives) => {
    const { status, stderr } = runLs(scheme)
    expect(stderr).toContain(`the package ${alternatives} is missing`)
    expect(stderr).toContain(`npm install ${client}, or npm install -g ${client} `)
    expect(stderr).not.toContain('secret')
    expect(status).toBe(78)
  },
)

test.each(CLIENTS)('%s: its client is found beside holdfast', (scheme, client) => {
  const clientPath = join(projectDirectory, 'node_modules', client)
  symlinkSync(resolve('node_modules', client), clientPath)
  onTestFinished(() => rmSync(clientPath))
  const { status, stderr } = runLs(scheme)
  expect(stderr).not.toMatch(/missing|secret/)
  expect(status).toBe(69)
})

test.each(CLIENTS)(
  '%s: a client that fails to load is not reported as missing',
  (scheme, client) => {
    const clientPath = join(projectDirectory, 'node_modules', client)
    mkdirSync(clientPath)
    onTestFinished(() => rmSync(clientPath, { recursive: true }))
    for (const file of ['index.js', 'promise.js'])
      writeFileSync(join(clientPath, file), `require('its-own-part')`)
    const { status, stderr } = runLs(scheme)
    expect(stderr).toContain(
      `the package ${client} failed to load: Cannot find module 'its-own-part'`,
    )
    expect(status).toBe(78)
  },
)

function runInProject(code: string, type: 'commonjs' | 'module'): string {
  return execFileSync(process.execPath, [`--input-type=${type}`, '-e', code], {
    cwd: projectDirectory,
    encoding: 'utf8',
  })
}
