/**
 * Each way to install, build and test the package: in an empty directory outside the repository,
 * with only what the docs tell users to install. The quickest ones are part of `npm run test:all`,
 * and `npm run test:matrix installed` runs all of them.
 */

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import {
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { createInterface } from 'node:readline'
import { pathToFileURL } from 'node:url'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { connect } from '../../src/index.ts'
import { RECIPE_SERVER, readSnippet } from '../../tools/docs/pages.ts'
import { BACKEND_SERVERS, type BackendServer } from '../harness/helpers/backend-servers.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { expectOnlyOwnPath } from '../harness/helpers/dashboard-mount.ts'
import { pack } from '../harness/helpers/package.ts'
import { IS_MATRIX } from '../harness/helpers/settings.ts'
import { freePort } from '../harness/servers/free-port.ts'
import { ClusterGroup, sendCommand } from '../harness/servers/redis-groups.ts'

const workDirectory = mkdtempSync(join(tmpdir(), 'holdfast-installed-'))
const servers = new Map<string, BackendServer>()
let tarball: string

beforeAll(async () => {
  tarball = join(workDirectory, pack(workDirectory).filename)
  for (const [name, start] of BACKEND_SERVERS)
    if (/redis|postgres|mysql|mongodb/.test(name)) servers.set(name, await start())
})
afterAll(async () => {
  for (const server of servers.values()) await server.end()
  rmSync(workDirectory, { recursive: true, force: true })
})

/** Returns the output of a command that must exit with 0. */
async function run(
  cwd: string,
  env: object,
  ...[file, ...args]: readonly string[]
): Promise<string> {
  // `npm` and `npx` pass the repository's settings to their children, and Next builds differently
  // under a test runner.
  const inheritedEnv = Object.entries(process.env).filter(
    ([name]) => !/^(?:npm_|NODE_ENV$|VITEST)/i.test(name),
  )
  const childEnv = {
    ...Object.fromEntries(inheritedEnv),
    CI: '1',
    NEXT_TELEMETRY_DISABLED: '1',
    ...env,
  }
  const child = spawn(file!, args, { cwd, env: childEnv, stdio: ['ignore', 'pipe', 'pipe'] })
  onTestFinished(() => void child.kill())
  let output = ''
  for (const stream of [child.stdout, child.stderr])
    stream.on('data', (text: Buffer) => (output += String(text)))
  const [code] = (await once(child, 'close')) as [number | null]
  expect(code, output.slice(-4000)).toBe(0)
  return output
}

const npmInstall = (cwd: string, ...args: readonly string[]): Promise<string> =>
  run(cwd, {}, 'npm', 'install', '--prefer-offline', '--no-audit', '--no-fund', ...args)

/**
 * Creates a project with holdfast and these packages. `command` runs one of their commands in its
 * directory.
 */
async function createProject(
  packages: string,
  files: Readonly<Record<string, string>>,
): Promise<{ directory: string; command(line: string, env?: object): Promise<string> }> {
  const directory = mkdtempSync(join(workDirectory, 'project-'))
  onTestFinished(() => rmSync(directory, { recursive: true, force: true }))
  for (const [name, text] of Object.entries({ 'package.json': '{ "private": true }', ...files })) {
    mkdirSync(dirname(join(directory, name)), { recursive: true })
    writeFileSync(join(directory, name), text)
  }
  await npmInstall(directory, tarball, ...packages.split(' '))
  const PATH = `${directory}/node_modules/.bin:${process.env['PATH']}`
  return { directory, command: (line, env) => run(directory, { PATH, ...env }, ...line.split(' ')) }
}

const getServerUrl = (name: string): string => servers.get(name)!.url
const hasServer = (kind: string): boolean => BACKEND_SERVERS.some(([name]) => name === kind)

/** A program in which a second caller waits until the first has released. */
const PROGRAM = `
const main = async (url) => {
  const locks = connect(url)
  const first = await locks.acquire('a')
  const second = locks.acquire('a')
  while ((await locks.admin.inspect('a')).waiters.length === 0);
  await first.release()
  await (await second).release()
  await locks.close()
  return 'it ran'
}`
const IMPORTS = `import { connect } from 'holdfast'${PROGRAM}`
const REQUIRES = `const { connect } = require('holdfast')${PROGRAM}`

/** Returns the URL of a repository with the files of this checkout, committed or not. */
async function createRepository(): Promise<string> {
  const directory = mkdtempSync(join(workDirectory, 'repository-'))
  const git = (...args: readonly string[]): Promise<string> =>
    run('.', {}, 'git', '--git-dir', directory, '--work-tree', '.', ...args)
  await run(directory, {}, 'git', 'init', '--bare')
  await git('add', '--all')
  await git(
    '-c',
    'user.name=test',
    '-c',
    'user.email=test@example.com',
    'commit',
    '--no-gpg-sign',
    '--no-verify',
    '-m',
    'test',
  )
  return `git+${pathToFileURL(directory).href}`
}

/** Installs holdfast alone into a new project, and returns npm's output, with that of any script. */
async function installAndUse(source: string): Promise<string> {
  const directory = mkdtempSync(join(workDirectory, 'alone-'))
  writeFileSync(join(directory, 'package.json'), '{ "private": true }')
  writeFileSync(join(directory, 'a.mjs'), `${IMPORTS}\nmain('memory:').then(console.log)`)
  const output = await npmInstall(directory, '--foreground-scripts', '--no-update-notifier', source)
  expect(await run(directory, {}, 'node', 'a.mjs')).toBe('it ran\n')
  expect(await run(directory, {}, 'node_modules/.bin/holdfast', '--version')).toMatch(/^\d+\./)
  expect(existsSync(join(directory, 'node_modules/holdfast/dist/index.d.ts'))).toBe(true)
  return output
}

const ONLY_SUMMARY = /^\s*added \d+ packages in \w+\s*$/

test('the tarball installs without a script or a warning', async () => {
  expect(await installAndUse(tarball)).toMatch(ONLY_SUMMARY)
})

// npm installs the development dependencies, and builds the package.
test('a git URL installs a built package, without a warning', { timeout: 600_000 }, async () => {
  expect(await installAndUse(await createRepository())).toMatch(ONLY_SUMMARY)
})

test('npm ci in a clone leaves the build to the next command', async () => {
  const directory = mkdtempSync(join(workDirectory, 'clone-'))
  const readScripts = (file: string): object =>
    (JSON.parse(readFileSync(file, 'utf8')) as { scripts: object }).scripts
  const manifests = {
    'package.json': {
      workspaces: ['tools'],
      scripts: { ...readScripts('package.json'), build: 'mkdir dist' },
    },
    'tools/package.json': { scripts: readScripts('tools/package.json') },
  }
  cpSync('tools/build/prepare.mjs', join(directory, 'tools/build/prepare.mjs'))
  for (const [file, manifest] of Object.entries(manifests))
    writeFileSync(join(directory, file), JSON.stringify(manifest))
  await npmInstall(directory)
  // This throws unless `npm install` has built.
  rmSync(join(directory, 'dist'), { recursive: true })
  await run(directory, {}, 'npm', 'ci', '--no-audit')
  expect(existsSync(join(directory, 'dist'))).toBe(false)
})

test.runIf(process.platform === 'linux')(
  "after npm ci with Node 20's npm, scripts run on the clone's own Node.js",
  { timeout: 600_000 },
  async () => {
    const directory = mkdtempSync(join(workDirectory, 'clone-'))
    const files = ['package.json', 'package-lock.json', 'tools/package.json']
    for (const file of [...files, 'tools/build/prepare.mjs']) cpSync(file, join(directory, file))
    const npm = ['npx', '--yes', '--prefer-offline', 'npm@10.8.2']
    await run(directory, {}, ...npm, 'ci', '--omit=dev', '--prefer-offline', '--no-audit')
    const node = join(directory, 'node_modules/.bin/node')
    expect(existsSync(node)).toBe(true)
    expect(await run(directory, {}, node, '-p', 'process.execPath')).toContain(directory)
  },
)

test('esbuild: a program with Redis needs no other client', async () => {
  const code = `${IMPORTS}\nmain(process.argv[2]).then(console.log)`
  const { command } = await createProject('ioredis esbuild@0.28', { 'main.mjs': code })
  await command(
    'esbuild main.mjs --bundle --platform=node --outfile=alone/main.js --log-level=error',
  )
  expect(await command(`node alone/main.js ${getServerUrl('redis')}`)).toBe('it ran\n')
})

test.runIf(hasServer('mysql'))(
  'npm install -g: the command finds a client that is installed in the same way',
  async () => {
    const directory = mkdtempSync(join(workDirectory, 'global-'))
    await npmInstall(directory, '-g', '--prefix', directory, tarball, 'mysql2')
    expect(existsSync(join(directory, 'share/man/man1/holdfast.1'))).toBe(true)
    const args = ['run', 'migrate', '--', 'echo', 'migrated']
    expect(
      await run(
        tmpdir(),
        { HOLDFAST_URL: getServerUrl('mysql') },
        join(directory, 'bin/holdfast'),
        ...args,
      ),
    ).toBe('migrated\n')
  },
)

test.each([
  ['redis', 'require("redis").createClient(url)'],
  ['mongodb', 'new (require("mongodb").MongoClient)(url)'],
])(
  'version 3 of the package %s: the error says which one works, for a URL and for a client',
  async (name, client) => {
    if (!hasServer(name)) return
    const program = `
    const { connect } = require('holdfast')
    const url = process.argv[2]
    const said = ({ code, message }) => console.log(code, message)
    const main = async () => {
      for (const target of [url, ${client}]) await connect(target).tryAcquire('a').catch(said)
      process.exit()
    }
    main()`
    const { command } = await createProject(`${name}@3`, { 'a.js': program })
    const line = `INVALID_CONFIG ${name}: .* version 4 or later.*\n`
    expect(await command(`node a.js ${getServerUrl(name)}`)).toMatch(new RegExp(`^${line}${line}$`))
  },
)

/** Returns the file that mounts the dashboard as a snippet does, below `directory`. */
function createDashboardRoute(id: string, directory = '.'): Record<string, string> {
  const code = readSnippet(id)
  // The snippet names its file in its first line.
  const [, file] = /^\/\/ (\S+)\n/.exec(code)!
  return {
    [`${directory}/${file}`]: `import { connect } from 'holdfast'
      import { ui } from 'holdfast/ui'
      const dashboard = ui(connect('memory:'), { allowRelease: true })
      ${code}`,
  }
}

// Each test installs hundreds of packages.
describe.runIf(IS_MATRIX)('each in a project of its own:', { timeout: 900_000 }, () => {
  test.each(['--turbopack', '--webpack'])(
    'next build %s, with a middleware, the dashboard, and the documented route and job',
    async (bundler) => {
      const prefix = `${bundler}:`
      const { admin } = closeAfterTest(connect(getServerUrl('redis'), { prefix }))
      const { directory, command } = await createProject(
        'ioredis next@16 react@19 react-dom@19 typescript@5 @types/react@19 @types/node@24',
        {
          'app/layout.tsx': `export default ({ children }: { children: React.ReactNode }) => <html><body>{children}</body></html>`,
          'instrumentation.ts': readSnippet('nextjs-instrumentation').replace(
            './locks.js',
            './locks',
          ),
          // With a middleware, Next.js also bundles `instrumentation.ts` for the Edge runtime.
          'middleware.ts': 'export function middleware(): void {}',
          'locks.ts': readSnippet('nextjs-client').replace(
            `'${RECIPE_SERVER}', {`,
            `'${getServerUrl('redis')}', { prefix: '${prefix}',`,
          ),
          'app/orders/[id]/pay/route.ts': readSnippet('nextjs-route').replace(
            RECIPE_SERVER,
            getServerUrl('redis'),
          ),
          'app/orders/[id]/pay/pay.js': `export const pay = (_id, _lease) => 'paid'`,
          ...createDashboardRoute('dashboard-mount-nextjs'),
        },
      )
      await command(`next build ${bundler}`)
      expect(await admin.inspectJob('sync')).toBeUndefined()
      const port = await freePort()
      const args = [
        `${directory}/node_modules/next/dist/bin/next`,
        'start',
        '-H',
        '127.0.0.1',
        '-p',
        String(port),
      ]
      const server = spawn(process.execPath, args, {
        cwd: directory,
        stdio: ['ignore', 'pipe', 'inherit'],
      })
      onTestFinished(() => void server.kill())
      for await (const line of createInterface({ input: server.stdout }))
        if (line.includes('Ready')) break
      const response = await fetch(`http://127.0.0.1:${port}/orders/7/pay`, { method: 'POST' })
      expect(await response.text()).toBe('"paid"')
      await expect.poll(() => admin.inspectJob('sync')).toBeDefined()
      await expectOnlyOwnPath(port)
    },
  )

  test('SvelteKit, with the dashboard', async () => {
    const { directory, command } = await createProject(
      '@sveltejs/kit@3 @sveltejs/adapter-node@6 @sveltejs/vite-plugin-svelte@7 svelte@5 vite@8',
      {
        'package.json': '{ "private": true, "type": "module" }',
        'vite.config.js': `import adapter from '@sveltejs/adapter-node'
          import { sveltekit } from '@sveltejs/kit/vite'
          export default { plugins: [sveltekit({ adapter: adapter() })] }`,
        'src/app.html': '%sveltekit.head%<div>%sveltekit.body%</div>',
        ...createDashboardRoute('dashboard-mount-sveltekit', 'src'),
      },
    )
    await command('vite build')
    const port = await freePort()
    const server = spawn(process.execPath, ['build'], {
      cwd: directory,
      env: { HOST: '127.0.0.1', PORT: String(port) },
      stdio: ['ignore', 'pipe', 'inherit'],
    })
    onTestFinished(() => void server.kill())
    await once(server.stdout, 'data')
    await expectOnlyOwnPath(port)
  })

  test.each([
    ['11', 'typescript@5'],
    [
      '12',
      'typescript@6 webpack webpack-node-externals tsconfig-paths-webpack-plugin fork-ts-checker-webpack-plugin',
    ],
  ])('NestJS %s with webpack, into one file', async (version, tools) => {
    const nest = ['common', 'core', 'platform-express', 'cli']
      .map((name) => `@nestjs/${name}@${version}`)
      .join(' ')
    const { command } = await createProject(
      `ioredis ${nest} ts-loader@9 @types/node@24 reflect-metadata rxjs ${tools}`,
      {
        'nest-cli.json': JSON.stringify({ sourceRoot: 'src', compilerOptions: { webpack: true } }),
        'tsconfig.json': JSON.stringify({
          compilerOptions: {
            ...{
              module: 'nodenext',
              target: 'es2023',
              types: ['node'],
              rootDir: 'src',
              outDir: 'dist',
            },
            ...{ strict: true, skipLibCheck: true },
            ...{ experimentalDecorators: true, emitDecoratorMetadata: true },
          },
        }),
        // Nest itself has packages that may be missing, and its documents say how to leave them out.
        'webpack.config.js': `module.exports = (options, { IgnorePlugin }) => {
        const checkResource = (name) => /^(@nestjs\\/(microservices|websockets)|class-)/.test(name)
        return { ...options, externals: [], plugins: [...options.plugins, new IgnorePlugin({ checkResource })] }
      }`,
        'src/main.ts': `import 'reflect-metadata'
        import { Injectable, Module } from '@nestjs/common'
        import { NestFactory } from '@nestjs/core'
        import { Locks, connect } from 'holdfast'
        @Injectable()
        class Reports {
          constructor(private readonly locks: Locks) {}
          make(): Promise<string> { return this.locks.run('report', async () => 'it ran') }
        }
        @Module({ providers: [Reports, { provide: Locks, useFactory: () => connect(process.argv[2]!) }] })
        class AppModule {}
        const main = async () => {
          const app = await NestFactory.createApplicationContext(AppModule, { logger: false })
          console.log(await app.get(Reports).make())
          process.exit()
        }
        void main()`,
      },
    )
    await command('nest build')
    expect(await command(`node dist/main.js ${getServerUrl('redis')}`)).toBe('it ran\n')
  })

  test("Yarn with Plug'n'Play: the error names the missing client, and its advice helps", async () => {
    const program = `${REQUIRES}\nmain(process.argv[2]).catch(({ message }) => message).then(console.log)`
    const files = { 'yarn/package.json': '{}', 'yarn/yarn.lock': '', 'yarn/a.js': program }
    const { command } = await createProject('@yarnpkg/cli-dist@4', files)
    await command(`yarn --cwd yarn add holdfast@file:${tarball}`)
    const output = await command(`yarn --cwd yarn node a.js ${getServerUrl('redis')}`)
    const [, advice] = /: (yarn add \w+)\./.exec(output) ?? []
    expect(advice, output).toBeDefined()
    await command(advice!.replace('yarn', 'yarn --cwd yarn'))
    expect(await command(`yarn --cwd yarn node a.js ${getServerUrl('redis')}`)).toBe('it ran\n')
  })

  const spec = `test.each(process.env.URLS.split(' '))('%s', async (url) => expect(await main(url)).toBe('it ran'))`
  test.each([
    // Newer versions of mongodb cannot connect in Jest, also without holdfast.
    ['jest', 'mongodb@7.2', { 'a.test.js': `${REQUIRES}\n${spec}` }],
    [
      'vitest run',
      'mongodb',
      { 'a.test.js': `import { expect, test } from 'vitest'\n${IMPORTS}\n${spec}` },
    ],
  ])('%s, with a test on each server', async (line, mongodb, files) => {
    const { command } = await createProject(
      `ioredis pg mysql2 ${mongodb} ${line.split(' ', 1).join()}`,
      files,
    )
    const URLS = [...servers.values()].map(({ url }) => url).join(' ')
    await command(`${line} --testTimeout=60000`, { URLS })
  })

  test.each(['4.0.0', '4.7.1', '5.1.0'])(
    'a cluster client of node-redis %s is refused, because it hides its URL',
    async (version) => {
      const program = `
    const cluster = require('redis').createCluster({ rootNodes: [{ url: process.argv[2] }] })
    require('holdfast').connect(cluster).tryAcquire('a').catch((error) => console.log(error.message))`
      const { command } = await createProject(`redis@${version}`, { 'a.js': program })
      expect(await command(`node a.js ${getServerUrl('redis')}`)).toContain(
        'pass a URL such as redis+cluster://',
      )
    },
  )

  test('node-redis 4 sends the commands for a cluster URL straight to their primary', async () => {
    const group = closeAfterTest(await ClusterGroup.start())
    const program = `
    import { connect } from 'holdfast'
    const locks = connect(process.argv[2])
    for (const name of 'abcdefgh') await locks.run(name, () => {})
    await locks.close()`
    const { command } = await createProject('redis@4.7.1', { 'a.mjs': program })
    await command(`node a.mjs ${group.url}`)
    for (const { port } of group.servers)
      expect(await sendCommand(port, 'INFO', 'errorstats')).not.toContain('MOVED')
  })

  test('node-redis 4.0 can be closed while it connects', async () => {
    const program = `
    const locks = require('holdfast').connect(process.argv[2])
    require('node:diagnostics_channel').subscribe('net.client.socket', () => void locks.close())
    locks.admin.inspect('a').catch(() => {})`
    const { command } = await createProject('redis@4.0.0', { 'a.js': program })
    expect(await command(`node a.js ${getServerUrl('redis')}`)).toBe('')
  })

  // The newest version, the last one of 2025, and the oldest that works.
  test.each([
    ['redis', 'ioredis', 'latest', '5.8.2', '3.2.2'],
    ['redis', 'redis', 'latest', '5.10.0', '4.0.0'],
    ['postgres', 'pg', 'latest', '8.16.3', '8.0.3'],
    ['postgres', 'postgres', 'latest', '3.4.7', '3.0.0'],
    ['mysql', 'mysql2', 'latest', '3.16.0', '2.3.3'],
    // Old versions of Mongoose bring those between.
    ['mongodb', 'mongodb', 'latest', '8.0.0', '7.0.0', '6.0.0', '5.9.2', '4.0.0'],
  ])('%s: each version of %s', async (server, name, ...versions) => {
    if (!hasServer(server)) return
    for (const version of versions) {
      const { command } = await createProject(`${name}@${version}`, {
        'a.mjs': `${IMPORTS}\nmain(process.argv[2]).then(console.log)`,
      })
      // Old MongoDB drivers load the deprecated `punycode` module (DEP0040).
      const line = `node --disable-warning=DEP0040 a.mjs ${getServerUrl(server)}`
      expect(await command(line), version).toBe('it ran\n')
    }
  })
})
