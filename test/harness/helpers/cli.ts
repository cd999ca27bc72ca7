/** Runs the CLI as a child process against a temporary store, and captures its output. */

import { spawn } from 'node:child_process'
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { onTestFinished, vi } from 'vitest'
import { readProcessTitle } from '../../../src/runtime/procfs.ts'
import { until } from './until.ts'

export { until }

export const BIN: string = resolve('bin/holdfast.cjs')

const hoursToNoon = 12 - new Date().getUTCHours()
/**
 * A time zone in which it is about noon. The sign of an `Etc` zone is the inverse of its offset.
 */
export const NOON_ZONE: string = `Etc/GMT${hoursToNoon > 0 ? '-' : '+'}${Math.abs(hoursToNoon)}`
/** The options of a daily job whose next occurrence does not come during a test. */
export const DAILY: readonly string[] = ['--cron', '@daily', '--time-zone', NOON_ZONE]

export interface ExitResult {
  /** The exit code, or `null` if a signal killed the process. */
  readonly code: number | null
  readonly signal: NodeJS.Signals | null
  readonly stdout: string
  readonly stderr: string
}

interface CliOptions {
  readonly env?: NodeJS.ProcessEnv
  readonly input?: Buffer
  /** Arguments for Node itself. */
  readonly node?: readonly string[]
  /** The script to run. Defaults to `holdfast`. */
  readonly bin?: string
}

export class CliProcess {
  readonly pid: number
  /**
   * Resolves when the process has exited and its output is closed. Surviving descendants keep the
   * output open.
   */
  readonly ended: Promise<ExitResult>
  /** Resolves when the process has exited. */
  readonly exited: Promise<void>
  stdout = ''
  stderr = ''
  readonly #child

  constructor(args: readonly string[], options: CliOptions = {}) {
    this.#child = spawn(process.execPath, [...(options.node ?? []), options.bin ?? BIN, ...args], {
      stdio: ['pipe', 'pipe', 'pipe'],
      // Clear `$_`, or the CLI would ignore SIGHUP when the tests run under `nohup`.
      env: { ...process.env, _: '', ...options.env },
    })
    this.pid = this.#child.pid!
    this.#child.stdin.on('error', () => {})
    this.#child.stdin.end(options.input)
    this.#child.stdout.setEncoding('latin1').on('data', (text: string) => (this.stdout += text))
    this.#child.stderr.setEncoding('utf8').on('data', (text: string) => (this.stderr += text))
    this.exited = new Promise((resolve) => this.#child.once('exit', () => resolve()))
    this.ended = new Promise((resolve) => {
      this.#child.once('close', (code, signal) =>
        resolve({ code, signal, stdout: this.stdout, stderr: this.stderr }),
      )
    })
  }

  kill(signal: NodeJS.Signals): void {
    this.#child.kill(signal)
  }

  async waitForStderr(pattern: RegExp): Promise<void> {
    await until(
      () => pattern.test(this.stderr),
      () => `${String(pattern)} on stderr, which has: ${this.stderr}`,
    )
  }
}

/** A script that records its fencing token and pid, and runs until the file `go` exists. */
const HOLDER_SCRIPT =
  'echo $HOLDFAST_FENCING_TOKEN > $DIR/fence; echo $$ > $DIR/pid; touch $DIR/up; while [ ! -e $DIR/go ]; do sleep 0.02; done'

/** A temporary directory and a backend URL, by default a `file:` store in that directory. */
export class CliSandbox {
  readonly dir = mkdtempSync(join(tmpdir(), 'holdfast-cli-'))
  readonly url: string
  readonly #commands: CliProcess[] = []

  /** @param registerCleanup - The test's own `onTestFinished`, which concurrent tests must pass. */
  constructor(
    url?: string,
    registerCleanup: (cleanup: () => Promise<void>) => void = onTestFinished,
  ) {
    this.url = url ?? `file:${this.dir}/store`
    registerCleanup(async () => {
      for (const command of this.#commands) command.kill('SIGCONT')
      for (const command of this.#commands) command.kill('SIGKILL')
      // The watchdogs kill the child commands.
      await Promise.all(this.#commands.map((command) => command.exited))
      // A nested command, or one in a terminal, may still be writing to the store.
      await vi.waitFor(() => rmSync(this.dir, { recursive: true, force: true }), 30_000)
    })
  }

  /** Starts `holdfast run` with these arguments. Scripts see the directory as `$DIR`. */
  run(...args: readonly string[]): CliProcess {
    return this.start(['run', '--url', this.url, ...args])
  }

  /** Runs a shell command line under the named lock. */
  sh(name: string, commandLine: string, ...options: readonly string[]): CliProcess {
    return this.run(name, ...options, '--', 'sh', '-c', commandLine)
  }

  /**
   * Starts a holder that exits with 0 after `finishHolder()`. Resolves once it holds the lock and
   * has written the files `fence` and `pid`.
   */
  async startHolder(name: string, ...options: readonly string[]): Promise<CliProcess> {
    const command = this.sh(name, HOLDER_SCRIPT, ...options)
    await this.waitForFile('up')
    return command
  }

  finishHolder(): void {
    writeFileSync(this.path('go'), '')
  }

  /** Starts a waiter, and resolves once it is the only waiter in the queue. */
  async startWaiter(
    name: string,
    commandLine = 'true',
    ...options: readonly string[]
  ): Promise<CliProcess> {
    const command = this.sh(name, commandLine, ...options)
    await command.waitForStderr(/1st of 1/)
    return command
  }

  start(args: readonly string[], options: CliOptions = {}): CliProcess {
    const command = new CliProcess(args, { ...options, env: { DIR: this.dir, ...options.env } })
    this.#commands.push(command)
    return command
  }

  /** Returns the cause of a job's last failure as `holdfast show` prints it. */
  async readFailure(name: string): Promise<string | undefined> {
    const { stdout } = await this.start(['show', name, '--url', this.url]).ended
    return /^ +cause +(.+)$/m.exec(stdout)?.[1]
  }

  path(file: string): string {
    return join(this.dir, file)
  }

  read(file: string): string {
    return readFileSync(this.path(file), 'utf8')
  }

  async waitForFile(file: string): Promise<void> {
    await until(() => existsSync(this.path(file)), `the file ${file}`)
  }
}

/** Whether a process exists and is not a zombie. */
export function isProcessRunning(pid: number): boolean {
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, 'latin1')
    return !/^[ZX]/.test(stat.slice(stat.lastIndexOf(')') + 2))
  } catch {
    return false
  }
}

/** Returns the pid of a supervisor's watchdog, or `undefined` while it has none. */
export function findWatchdog(supervisorPid: number): number | undefined {
  const children = readFileSync(`/proc/${supervisorPid}/task/${supervisorPid}/children`, 'utf8')
  // A child that has exited since it was listed has no title.
  return children
    .match(/\d+/g)
    ?.map(Number)
    .find((pid) => readProcessTitle(pid) === 'holdfast-watchdog')
}
