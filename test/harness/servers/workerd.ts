/** Runs a Cloudflare Worker in workerd, the runtime of Cloudflare Workers, on a loopback port. */

import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Readable } from 'node:stream'
import { fileURLToPath } from 'node:url'
import { build } from 'rolldown'
import { killOnExit } from '../processes/kill-on-exit.ts'

const ROOT = fileURLToPath(new URL('../../..', import.meta.url))

/** The settings of a Worker that matter here, as `wrangler.json` has them. */
export interface WranglerConfig {
  /** The entry module, a key of `files`. */
  readonly main: string
  readonly compatibility_date: string
  readonly compatibility_flags?: readonly string[]
  readonly vars?: Readonly<Record<string, unknown>>
  /** `localConnectionString` names the server that stands in for Hyperdrive. */
  readonly hyperdrive?: readonly {
    readonly binding: string
    readonly localConnectionString: string
  }[]
  readonly durable_objects?: {
    readonly bindings: readonly { readonly name: string; readonly class_name: string }[]
  }
}

export interface WorkerProject {
  readonly config: WranglerConfig
  /** The source files by name. They can import the built `holdfast`. */
  readonly files: Readonly<Record<string, string>>
  /** The drivers that the project has installed. Importing another one fails at run time. */
  readonly packages?: readonly string[]
  /** The certificate of an authority that the Worker trusts, in PEM format. */
  readonly authority?: string | undefined
}

export class Workerd {
  readonly url: string
  readonly #directory: string
  readonly #process: ChildProcess
  readonly #output: readonly string[]

  private constructor(url: string, directory: string, process: ChildProcess, output: string[]) {
    this.url = url
    this.#directory = directory
    this.#process = process
    this.#output = output
  }

  /** Returns whether workerd is not installed, and prints a warning if so. */
  static isMissing(): boolean {
    if (findProgram() !== undefined) return false
    console.warn('workerd (npm run servers) is not installed: what needs it is not tested')
    return true
  }

  static async start(project: WorkerProject): Promise<Workerd> {
    const directory = mkdtempSync(join(tmpdir(), 'holdfast-workerd-'))
    await bundle(directory, project)
    mkdirSync(join(directory, 'storage'))
    writeFileSync(join(directory, 'config.capnp'), formatConfig(project))
    const server = spawn(findProgram()!, ['serve', 'config.capnp', '--control-fd=3', '--verbose'], {
      cwd: directory,
      env: {},
      stdio: ['ignore', 'pipe', 'pipe', 'pipe'],
    })
    killOnExit(server)
    const output: string[] = []
    for (const stream of [server.stdout!, server.stderr!])
      stream.on('data', (chunk) => output.push(String(chunk)))
    const { port } = await new Promise<{ port: number }>((resolve, reject) => {
      server.once('error', reject)
      server.once('close', () => reject(new Error(`workerd ended: ${output.join('')}`)))
      const control = server.stdio[3] as Readable
      control.once('data', (message) => resolve(JSON.parse(String(message)) as { port: number }))
    })
    return new Workerd(`http://127.0.0.1:${port}`, directory, server, output)
  }

  /** The Worker's console output so far, and its uncaught errors. */
  get output(): string {
    return this.#output.join('')
  }

  async end(): Promise<void> {
    const ended = once(this.#process, 'exit')
    if (this.#process.kill('SIGKILL')) await ended
    rmSync(this.#directory, { recursive: true, force: true })
  }
}

/** Returns the binary itself, because the package's command would start it as a child process. */
function findProgram(): string | undefined {
  try {
    const require = createRequire(join(ROOT, 'tools/deps/emulators/package.json'))
    return (require('./node_modules/workerd') as { readonly default: string }).default
  } catch {
    // The package is not installed, or has no binary for this platform.
    return undefined
  }
}

/** Writes `bundle.js` as wrangler would: one module, with the `workerd` exports of each package. */
async function bundle(directory: string, project: WorkerProject): Promise<void> {
  const { config, files, packages = [] } = project
  mkdirSync(join(directory, 'node_modules'))
  symlinkSync(ROOT, join(directory, 'node_modules/holdfast'))
  for (const [name, code] of Object.entries(files)) writeFileSync(join(directory, name), code)
  const absentDrivers = ['ioredis', 'redis', 'pg', 'postgres'].filter(
    (name) => !packages.includes(name),
  )
  await build({
    input: join(directory, config.main),
    platform: 'node',
    external: [/^cloudflare:/, ...absentDrivers],
    resolve: { conditionNames: ['workerd', 'worker', 'browser', 'default'] },
    // Rolldown's own `require` needs `import.meta.url`, which workerd leaves undefined.
    plugins: [
      {
        name: 'require',
        renderChunk: (code) => code.replace('createRequire(import.meta.url)', 'createRequire("/")'),
      },
    ],
    logLevel: 'silent',
    output: { file: join(directory, 'bundle.js'), codeSplitting: false },
  })
}

function formatConfig({ config, authority }: WorkerProject): string {
  const objects = config.durable_objects?.bindings ?? []
  const databases = (config.hyperdrive ?? []).map(({ binding, localConnectionString }) => ({
    binding,
    url: new URL(localConnectionString),
  }))
  const databaseServices = databases.map(
    ({ binding, url }) => `(name = "${binding}", external = (address = "${url.host}", tcp = ())),`,
  )
  const bindings = [
    ...databases.map(
      ({ binding, url }) => `(name = "${binding}", hyperdrive = (
        designator = "${binding}", scheme = "postgresql", database = "${url.pathname.slice(1)}",
        user = "${url.username}", password = "unused"))`,
    ),
    ...Object.entries(config.vars ?? {}).map(
      ([name, value]) => `(name = "${name}", json = ${JSON.stringify(JSON.stringify(value))})`,
    ),
    ...objects.map(
      ({ name, class_name }) => `(name = "${name}", durableObjectNamespace = "${class_name}")`,
    ),
  ]
  const namespaces = objects.map(
    ({ class_name }) =>
      `(className = "${class_name}", uniqueKey = "${class_name}", enableSql = true)`,
  )
  return `using Workerd = import "/workerd/workerd.capnp";
const config :Workerd.Config = (
  sockets = [(name = "http", address = "127.0.0.1:0", http = (), service = "main")],
  services = [
    (name = "internet", network = (allow = ["local"],
      tlsOptions = (trustedCertificates = [${authority ? JSON.stringify(authority) : ''}]))),
    ${databaseServices.join('')}
    (name = "storage", disk = (path = "storage", writable = true)),
    (name = "main", worker = (
      modules = [(name = "bundle.js", esModule = embed "bundle.js")],
      compatibilityDate = "${config.compatibility_date}",
      compatibilityFlags = ${JSON.stringify(config.compatibility_flags ?? [])},
      bindings = [${bindings.join()}],
      durableObjectNamespaces = [${namespaces.join()}],
      durableObjectStorage = (localDisk = "storage"),
    )),
  ],
);`
}
