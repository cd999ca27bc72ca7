/** Simulates several hosts on one machine, each with its own home, temp directory and host name. */

import { type ChildProcess, execFileSync, spawn } from 'node:child_process'
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { delimiter, dirname, join, resolve } from 'node:path'
import { onTestFinished } from 'vitest'
import { until } from './until.ts'

export interface ExitResult {
  readonly code: number | null
  readonly stdout: string
  readonly stderr: string
}

/** The packages that recipes import besides holdfast. */
export const PACKAGES: readonly string[] = [
  '@aws-sdk',
  '@upstash',
  '@hono',
  '@keyv',
  '@nestjs',
  'bullmq',
  'drizzle-orm',
  'express',
  'fastify',
  'hono',
  'ioredis',
  'keyv',
  'knex',
  'kysely',
  'mongodb',
  'mysql2',
  'pg',
  'pino',
  'postgres',
  'reflect-metadata',
  'rxjs',
  'typeorm',
  'vitest',
]

const TSC = resolve('node_modules/typescript/bin/tsc')
/** The usual compiler options for NestJS. test/docs checks the types. */
const COMPILER_FLAGS =
  '--ignoreConfig --noCheck --experimentalDecorators --emitDecoratorMetadata --module nodenext --target es2023'

/** A program that runs on a host. */
export class Program {
  readonly ended: Promise<ExitResult>
  stdout = ''
  stderr = ''
  readonly #child: ChildProcess

  constructor(child: ChildProcess) {
    this.#child = child
    child.stdout!.setEncoding('utf8').on('data', (text: string) => (this.stdout += text))
    child.stderr!.setEncoding('utf8').on('data', (text: string) => (this.stderr += text))
    this.ended = new Promise((resolve) => {
      child.once('close', (code) => resolve({ code, stdout: this.stdout, stderr: this.stderr }))
    })
  }

  get isRunning(): boolean {
    return this.#child.exitCode === null && this.#child.signalCode === null
  }

  kill(signal: NodeJS.Signals): void {
    this.#child.kill(signal)
  }

  waitForStdout(text: string): Promise<void> {
    return until(
      () => this.stdout.includes(text),
      () => `"${text}"; the output is: ${this.stdout}${this.stderr}`,
    )
  }
}

export class Host {
  readonly name: string
  readonly home: string
  readonly #programs: Program[] = []

  constructor(name: string) {
    this.name = name
    this.home = mkdtempSync(join(tmpdir(), `holdfast-${name}-`))
    mkdirSync(join(this.home, 'tmp'))
    mkdirSync(join(this.home, 'node_modules/.bin'), { recursive: true })
    symlinkSync(resolve('.'), join(this.home, 'node_modules/holdfast'))
    for (const packageName of PACKAGES)
      symlinkSync(
        resolve('node_modules', packageName),
        join(this.home, 'node_modules', packageName),
      )
    symlinkSync(resolve('bin/holdfast.cjs'), join(this.home, 'node_modules/.bin/holdfast'))
    // As `npm init` writes it.
    this.writeFile('package.json', '{ "type": "commonjs" }')
    onTestFinished(async () => {
      for (const program of this.#programs) program.kill('SIGKILL')
      await Promise.all(this.#programs.map(({ ended }) => ended))
      rmSync(this.home, { recursive: true, force: true, maxRetries: 10 })
    })
  }

  /** Writes an executable shell script into the host's home directory. */
  writeScript(file: string, text: string): this {
    writeFileSync(join(this.home, file), `#!/bin/sh\n${text}\n`, { mode: 0o755 })
    return this
  }

  writeFile(name: string, text: string): this {
    writeFileSync(join(this.home, name), text)
    return this
  }

  /**
   * Runs a shell command line, as cron does.
   *
   * @param env - The environment variables of the crontab or pod.
   */
  sh(commandLine: string, env: NodeJS.ProcessEnv = {}): Program {
    // `exec` replaces the shell by the command, so that a signal reaches the command.
    return this.start(['/bin/sh', '-c', `exec ${commandLine}`], env)
  }

  /** Compiles the code of an example to `program.mjs`. */
  compile(text: string): void {
    this.writeFile('program.mts', text)
    execFileSync(process.execPath, [TSC, ...COMPILER_FLAGS.split(' '), 'program.mts'], {
      cwd: this.home,
    })
  }

  /** Runs the code of an example. */
  runExample(text: string, env: NodeJS.ProcessEnv = {}): Program {
    this.compile(text)
    return this.start([process.execPath, 'program.mjs'], env)
  }

  start([file, ...args]: readonly string[], env: NodeJS.ProcessEnv = {}): Program {
    const preload = resolve('test/docs/recipes/helpers/simulate-host.cjs')
    const child = spawn(file!, args, {
      cwd: this.home,
      // Do not inherit the test's environment: HOLDFAST_URL would hide a recipe's missing URL.
      env: {
        PATH: [
          join(this.home, 'node_modules/.bin'),
          dirname(process.execPath),
          process.env['PATH'],
        ].join(delimiter),
        HOME: this.home,
        TMPDIR: join(this.home, 'tmp'),
        HOSTNAME: this.name,
        // Tests expect an empty stderr, but this warning depends only on how long a wait takes.
        NODE_OPTIONS: `--require=${preload} --disable-warning=HOLDFAST_SLOW_ACQUIRE`,
        ...env,
      },
      stdio: ['ignore', 'pipe', 'pipe'],
    })
    const program = new Program(child)
    this.#programs.push(program)
    return program
  }
}

export function createThreeHosts(): [Host, Host, Host] {
  return [new Host('one'), new Host('two'), new Host('three')]
}
