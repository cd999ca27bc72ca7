/** What a feature gets to set itself up: a server, a build of holdfast, and cleanup. */

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import type * as Fencing from '../../../src/fencing/index.ts'
import type * as Holdfast from '../../../src/index.ts'
import type * as Ui from '../../../src/ui/index.ts'
import type { Testbed } from './testbed.ts'

/** A checkout of holdfast that has a `dist/`. */
export interface Build {
  readonly folder: string
  /** More environment variables for its CLI. */
  readonly env?: NodeJS.ProcessEnv
}

export const CURRENT_BUILD: Build = { folder: join(import.meta.dirname, '../../..') }

/** So long that no renewal falls into a measurement. */
export const TTL = '1h'

interface EntryPoints {
  readonly index: typeof Holdfast
  readonly 'fencing/index': typeof Fencing
  readonly 'ui/index': typeof Ui
}

export interface StageOptions {
  /** Stands for all other clients of the server. */
  readonly testbed: Testbed
  readonly size: number
  readonly build: Build
}

const require = createRequire(import.meta.url)

export class Stage extends AsyncDisposableStack {
  readonly testbed: Testbed
  readonly size: number
  /** The server, or a meter in front of it. */
  readonly url: string
  /** The CPU time of the processes that `runNode` has run. */
  childCpuMs = 0
  readonly #build: Build

  constructor({ testbed, size, build }: StageOptions, url: string) {
    super()
    this.testbed = testbed
    this.size = size
    this.url = url
    this.#build = build
  }

  get port(): number {
    return Number(new URL(this.url).port)
  }

  load<Name extends keyof EntryPoints>(name: Name): EntryPoints[Name] {
    return require(join(this.#build.folder, `dist/${name}.js`)) as EntryPoints[Name]
  }

  /** Opens a client, which is closed with the stage. */
  connect(url: string = this.url): Holdfast.Locks {
    const logger = { warn() {}, debug() {} }
    return this.use(this.load('index').connect(url, { ttl: TTL, logger }))
  }

  /** Runs the CLI, and returns its output. */
  runCli(...args: string[]): Promise<string> {
    const { folder, env } = this.#build
    return this.runNode([join(folder, 'bin/holdfast.cjs'), ...args], env)
  }

  /**
   * Runs a Node.js process that has the server in `HOLDFAST_URL`, and returns its output.
   *
   * @throws If it fails. The message has its output.
   */
  async runNode(args: readonly string[], env?: NodeJS.ProcessEnv): Promise<string> {
    // Node.js does not report the CPU time of a child. The last line of `times` does.
    const script = '"$@"; code=$?; times >&2; exit $code'
    const child = spawn('bash', ['-c', script, 'bash', process.execPath, ...args], {
      env: { ...process.env, ...env, HOLDFAST_URL: this.url, LC_ALL: 'C' },
      stdio: ['ignore', 'pipe', 'pipe'],
    })
    const [stdout, stderr] = await Promise.all([
      text(child.stdout),
      text(child.stderr),
      once(child, 'close'),
    ])
    for (const [, minutes, seconds] of [...stderr.matchAll(/(\d+)m([\d.]+)s/g)].slice(-2))
      this.childCpuMs += (60 * Number(minutes) + Number(seconds)) * 1000
    if (child.exitCode !== 0) throw new Error(`${args.join(' ')} failed:\n${stdout}${stderr}`)
    return stdout
  }
}
