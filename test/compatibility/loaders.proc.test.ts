/**
 * Loads the package as users do: with compilers, test runners and bundlers. `npm run test:matrix
 * loaders` installs them. Without them, these tests are skipped.
 * test/compatibility/installed.proc.test.ts installs the package from scratch.
 */

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import {
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, dirname, join, resolve } from 'node:path'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { BACKEND_SERVERS, type BackendServer } from '../harness/helpers/backend-servers.ts'
import { install, pack } from '../harness/helpers/package.ts'

const TOOLS = resolve('tools/deps/loaders/node_modules')

/** Takes a lock on each kind of server. */
const PROGRAM = `
export async function main(directory) {
  const said = [await connect('file:' + directory).run('a', async (lease) => typeof lease.fencingToken)]
  for (const url of String(process.env.HOLDFAST_URLS).split(' ')) {
    const locks = connect(url === 'memory:' ? memoryBackend() : url)
    said.push(await locks.run('a', async (lease) => typeof lease.fencingToken))
    await locks.close()
  }
  return said.join()
}`
const IMPORTS = `import { connect } from 'holdfast'\nimport { memoryBackend } from 'holdfast/testing'\n`
const REQUIRES = `const { connect } = require('holdfast')\nconst { memoryBackend } = require('holdfast/testing')\n`
/** The expected output: one word for the store, `memory:`, and each other server. */
const EXPECTED_OUTPUT = Array<string>(BACKEND_SERVERS.length + 2)
  .fill('bigint')
  .join()

const TYPED_PROGRAM = `${IMPORTS}
export async function main(): Promise<bigint> {
  const locks = connect(memoryBackend(), { ttl: '30s' })
  // @ts-expect-error: a number is no name
  await locks.tryAcquire(1)
  return locks.run('a', async (lease) => lease.fencingToken)
}
`

/** What the project has, apart from the package: the tools that its files import, and one client for each server. */
const TOOLS_OF_PROJECT = [
  '@jest',
  '@rspack',
  '@types',
  'esbuild',
  'jest',
  'ts-jest',
  'typescript',
  'vite',
]
const CLIENTS = ['ioredis', 'mongodb', 'mysql2', 'pg', 'rolldown']

/** The user's project. It is outside the repository, which has every driver. */
let projectDirectory: string
let servers: readonly BackendServer[] = []

beforeAll(async () => {
  if (!existsSync(TOOLS)) return
  projectDirectory = mkdtempSync(join(tmpdir(), 'holdfast-loaders-'))
  install(projectDirectory, pack(projectDirectory).filename)
  const links = [
    ...TOOLS_OF_PROJECT.map((name) => join(TOOLS, name)),
    ...CLIENTS.map((name) => resolve('node_modules', name)),
  ]
  for (const link of links)
    symlinkSync(link, join(projectDirectory, 'node_modules', basename(link)))
  servers = await Promise.all(BACKEND_SERVERS.map(([, start]) => start()))
  process.env['HOLDFAST_URLS'] = ['memory:', ...servers.map(({ url }) => url)].join(' ')
})

afterAll(async () => {
  if (projectDirectory) rmSync(projectDirectory, { recursive: true, force: true })
  for (const server of servers) await server.end()
})

function writeFiles(files: Readonly<Record<string, string>>): void {
  for (const [name, text] of Object.entries(files)) {
    mkdirSync(dirname(join(projectDirectory, name)), { recursive: true })
    writeFileSync(join(projectDirectory, name), text)
  }
}

const runNode = (args: readonly string[], cwd?: string): Promise<void> =>
  run([process.execPath, ...args], cwd)

/** Runs a program without blocking this process, because some of the servers run here. */
async function run(
  [file, ...args]: readonly string[],
  cwd: string = projectDirectory,
): Promise<void> {
  const child = spawn(file!, args, { cwd, stdio: ['ignore', 'pipe', 'pipe'] })
  let output = ''
  for (const stream of [child.stdout, child.stderr])
    stream.on('data', (text: Buffer) => (output += String(text)))
  const [code] = (await once(child, 'close')) as [number | null]
  expect(code, output.slice(-4000)).toBe(0)
}

describe.runIf(existsSync(TOOLS))('holdfast is loaded by', () => {
  const olderCompilers = ['typescript-5.0', 'typescript', 'typescript-6']
  const combine = (
    compilers: readonly string[],
    module: string,
    moduleResolution: string,
    type = 'commonjs',
  ) => compilers.map((compiler) => ({ compiler, module, moduleResolution, type }))

  test.each([
    ...combine(['typescript-5.0', 'typescript'], 'commonjs', 'node'),
    ...combine(olderCompilers, 'node16', 'node16'),
    ...combine(olderCompilers, 'node16', 'node16', 'module'),
    ...combine(olderCompilers, 'esnext', 'bundler', 'module'),
    ...combine(['../../../../node_modules/typescript'], 'nodenext', 'nodenext'),
    ...combine(['../../../../node_modules/typescript'], 'esnext', 'bundler', 'module'),
  ])(
    '$compiler, module $module, resolution $moduleResolution, in a project of $type',
    async (settings) => {
      const { compiler, module, moduleResolution, type } = settings
      const options = {
        module,
        moduleResolution,
        target: 'es2022',
        types: ['node'],
        strict: true,
        skipLibCheck: true,
      }
      writeFiles({
        'types/package.json': JSON.stringify({ type }),
        'types/tsconfig.json': JSON.stringify({
          compilerOptions: { ...options, noEmit: true },
          files: ['a.ts'],
        }),
        'types/a.ts': TYPED_PROGRAM,
      })
      await runNode([join(TOOLS, compiler, 'bin/tsc'), '-p', 'types'])
    },
  )

  const spec = `\ntest('it runs', async () => expect(await main(__dirname + '/store')).toBe('${EXPECTED_OUTPUT}'))\n`
  const runJest = (
    folder: string,
    files: Record<string, string>,
    config: object,
    flags: readonly string[] = [],
  ) => {
    // `mongodb` 7.6 and later cannot connect in Jest, even without holdfast. The tools have 7.2.
    const moduleNameMapper = { '^mongodb$': join(TOOLS, 'mongodb') }
    // Jest's default of 5 s would include the time that a busy machine needs to load every driver.
    const jest = { ...config, moduleNameMapper, testTimeout: 120_000 }
    writeFiles({ ...files, [`${folder}/package.json`]: JSON.stringify({ jest }) })
    return runNode(
      [...flags, join(TOOLS, 'jest/bin/jest.js'), '--rootDir', join(projectDirectory, folder)],
      join(projectDirectory, folder),
    )
  }

  test('Jest, in CommonJS', async () => {
    const program = `${REQUIRES}${PROGRAM.replace('export ', '')}${spec}`
    await runJest('jest', { 'jest/a.test.js': program }, { transform: {} })
  })

  test('Jest, with ES modules', async () => {
    const program = `${IMPORTS}const __dirname = import.meta.dirname${PROGRAM}${spec}`
    await runJest(
      'jest-esm',
      { 'jest-esm/a.test.mjs': program },
      { transform: {}, testMatch: ['**/*.mjs'] },
      ['--experimental-vm-modules'],
    )
  })

  test('ts-jest', async () => {
    const globals = `import { expect, test } from '@jest/globals'\n`
    const program = `${globals}${IMPORTS}${PROGRAM.replace('directory', 'directory: string')}${spec}`
    const options = { tsconfig: { module: 'commonjs', target: 'es2022', types: ['node'] } }
    await runJest(
      'ts-jest',
      { 'ts-jest/a.test.ts': program },
      { transform: { '\\.ts$': ['ts-jest', options] } },
    )
  })

  test('Jest, while its timers are faked', async () => {
    const program = `${REQUIRES}
      test('it runs', async () => {
        const locks = connect('file:' + __dirname + '/store')
        jest.useFakeTimers()
        expect(await locks.run('a', async () => 'ran')).toBe('ran')
      })`
    await runJest('jest-timers', { 'jest-timers/a.test.js': program }, { transform: {} })
  })

  const MAIN = `${IMPORTS}${PROGRAM}
    main('./store').then((said) => process.exit(said === '${EXPECTED_OUTPUT}' ? 0 : (console.log(said), 1)))`

  /**
   * Runs a bundle in a directory without any packages. `runtime` is `null` if the bundle is an
   * executable.
   */
  const runStandalone = async (
    file: string,
    runtime: string | null = process.execPath,
  ): Promise<void> => {
    const directory = mkdtempSync(join(tmpdir(), 'holdfast-bundle-'))
    try {
      cpSync(join(projectDirectory, dirname(file)), directory, { recursive: true })
      await run(
        [...(runtime === null ? [] : [runtime]), join(directory, file.slice(dirname(file).length))],
        directory,
      )
    } finally {
      rmSync(directory, { recursive: true, force: true })
    }
  }

  test.each(['esm', 'cjs'])('esbuild, into %s', async (format) => {
    const file = `esbuild-${format}/main.${format === 'esm' ? 'mjs' : 'cjs'}`
    const options = {
      entryPoints: ['main.mjs'],
      bundle: true,
      platform: 'node',
      format,
      outfile: file,
    }
    // mysql2 calls `require`, which an ES module lacks.
    const banner = `import { createRequire } from 'node:module'\nconst require = createRequire(import.meta.url)`
    const buildOptions = { ...options, banner: { js: format === 'esm' ? banner : '' } }
    writeFiles({
      'main.mjs': MAIN,
      'esbuild.mjs': `import { build } from 'esbuild'\nawait build(${JSON.stringify(buildOptions)})`,
    })
    await runNode(['esbuild.mjs'])
    await runStandalone(file)
  })

  test('esbuild, into a tool that locks on one machine, and needs nothing else', async () => {
    const tool = `import { connect } from 'holdfast'\nawait connect('file:./store').run('a', () => {})`
    const options = {
      entryPoints: ['tool.mjs'],
      bundle: true,
      platform: 'node',
      format: 'esm',
      outfile: 'tool/main.mjs',
    }
    writeFiles({
      'tool.mjs': tool,
      'esbuild.mjs': `import { build } from 'esbuild'\nawait build(${JSON.stringify(options)})`,
    })
    await runNode(['esbuild.mjs'])
    await runStandalone('tool/main.mjs')
  })

  test('rolldown, into one file', async () => {
    const options = {
      input: 'main.mjs',
      platform: 'node',
      output: { file: 'rolldown/main.mjs', codeSplitting: false },
    }
    writeFiles({
      'main.mjs': MAIN,
      'rolldown.mjs': `import { build } from 'rolldown'\nawait build(${JSON.stringify(options)})`,
    })
    await runNode(['rolldown.mjs'])
    await runStandalone('rolldown/main.mjs')
  })

  test('Bun, compiled into one program', async () => {
    writeFiles({ 'main.mjs': MAIN, 'bun/.keep': '' })
    await run([
      join(TOOLS, '@oven/bun-linux-x64/bin/bun'),
      'build',
      '--compile',
      'main.mjs',
      '--outfile',
      'bun/main',
    ])
    await runStandalone('bun/main', null)
  })

  test('Rspack', async () => {
    const config = { mode: 'production', target: 'node', entry: './main.mjs' }
    const script = `import { rspack } from '@rspack/core'
      const output = { path: import.meta.dirname + '/rspack', filename: 'main.cjs' }
      rspack({ ...${JSON.stringify(config)}, context: import.meta.dirname, output }, (error, stats) => {
        if (error || stats.hasErrors()) throw error ?? new Error(stats.toString())
      })`
    writeFiles({ 'main.mjs': MAIN, 'rspack.mjs': script })
    await runNode(['rspack.mjs'])
    await runStandalone('rspack/main.cjs')
  })

  test('Vite, for a server', async () => {
    const script = `import { build } from 'vite'
      const rollupOptions = { output: { entryFileNames: 'main.mjs' } }
      await build({ root: import.meta.dirname, build: { ssr: 'main.mjs', outDir: 'vite', rollupOptions }, ssr: { noExternal: true } })`
    writeFiles({ 'main.mjs': MAIN, 'vite.mjs': script })
    await runNode(['vite.mjs'])
    await runStandalone('vite/main.mjs')
  })
})
