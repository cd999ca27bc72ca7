/** Real Redis servers for tests. Each has its own loopback port, and no persistence by default. */

import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { killOnExit } from '../processes/kill-on-exit.ts'
import { pauseProcess } from '../processes/pause-process.ts'
import { REDIS_SERVER } from './binaries.ts'
import { freePort } from './free-port.ts'

export interface RedisOptions {
  /** Additional environment variables for the server, such as those of a `FakeClock`. */
  readonly env?: NodeJS.ProcessEnv | undefined
  /** The data directory. The test removes it. */
  readonly directory?: string
}

export class RedisServer {
  readonly port: number
  readonly #directory: string
  readonly #args: readonly string[]
  readonly #env: NodeJS.ProcessEnv
  #process: ChildProcess

  private constructor(
    port: number,
    directory: string,
    args: readonly string[],
    env: NodeJS.ProcessEnv,
    process: ChildProcess,
  ) {
    this.port = port
    this.#directory = directory
    this.#args = args
    this.#env = env
    this.#process = process
  }

  /** @param args - Additional arguments for `redis-server`. */
  static start(...args: string[]): Promise<RedisServer> {
    return RedisServer.startWith({}, ...args)
  }

  static startWith({ env = {}, directory }: RedisOptions, ...args: string[]): Promise<RedisServer> {
    return RedisServer.#launch(env, (port, own) => {
      const ownArgs = [
        '--port',
        String(port),
        '--bind',
        '127.0.0.1',
        '--dir',
        directory ?? own,
        '--save',
        '',
      ]
      return [...ownArgs, ...args]
    })
  }

  /** A sentinel that watches a primary under this name. `password` is the primary's. */
  static sentinel(
    name: string,
    primaryPort: number,
    password?: string,
    downMs = 500,
  ): Promise<RedisServer> {
    return RedisServer.#launch({}, (port, directory) => {
      const lines = [
        `port ${port}`,
        'bind 127.0.0.1',
        `dir ${directory}`,
        `sentinel monitor ${name} 127.0.0.1 ${primaryPort} 2`,
        `sentinel down-after-milliseconds ${name} ${downMs}`,
        `sentinel failover-timeout ${name} 3000`,
        ...(password === undefined ? [] : [`sentinel auth-pass ${name} ${password}`]),
      ]
      // The sentinel writes its own state into the same file.
      const file = join(directory, 'sentinel.conf')
      writeFileSync(file, `${lines.join('\n')}\n`)
      return [file, '--sentinel']
    })
  }

  static async #launch(
    env: NodeJS.ProcessEnv,
    getArgs: (port: number, directory: string) => string[],
  ): Promise<RedisServer> {
    const directory = mkdtempSync(join(tmpdir(), 'holdfast-redis-'))
    const port = await freePort()
    const args = getArgs(port, directory)
    return new RedisServer(port, directory, args, env, await launch(args, env))
  }

  get url(): string {
    return `redis://127.0.0.1:${this.port}`
  }

  /**
   * Waits until the server is too old for a client to take a second look at it, which a test that
   * counts commands or stops the backend's timers must avoid.
   */
  async outgrowStart(): Promise<this> {
    await sleep(2000)
    return this
  }

  /** Pauses the process. Its connections stay open. */
  freeze(): void {
    pauseProcess(this.#process)
  }

  thaw(): void {
    this.#process.kill('SIGCONT')
  }

  /** Whether the server was killed and has not been restarted. */
  get hasExited(): boolean {
    return this.#process.exitCode !== null || this.#process.signalCode !== null
  }

  /** Ends the process. With `SIGKILL`, data that is not on disk yet is lost. */
  async kill(signal: NodeJS.Signals = 'SIGKILL'): Promise<void> {
    if (this.hasExited) return
    const ended = once(this.#process, 'exit')
    this.#process.kill(signal)
    await ended
  }

  /**
   * Restarts the server on the same port, with its persisted data.
   *
   * @param args - Arguments to add to the original ones.
   */
  async start(...args: string[]): Promise<void> {
    this.#process = await launch([...this.#args, ...args], this.#env)
  }

  async end(): Promise<void> {
    await this.kill()
    rmSync(this.#directory, { recursive: true, force: true })
  }
}

async function launch(args: readonly string[], env: NodeJS.ProcessEnv): Promise<ChildProcess> {
  const server = spawn(REDIS_SERVER, args, {
    stdio: ['ignore', 'pipe', 'inherit'],
    env: { ...process.env, ...env },
  })
  killOnExit(server)
  const output: string[] = []
  await new Promise<void>((resolve, reject) => {
    server.once('error', reject)
    server.once('exit', (code, signal) =>
      reject(new Error(`redis-server ended with ${code ?? signal}: ${output.join('\n')}`)),
    )
    createInterface({ input: server.stdout }).on('line', (line) => {
      output.push(line)
      if (/Ready to accept connections|Sentinel ID is/.test(line)) resolve()
    })
  })
  return server
}
