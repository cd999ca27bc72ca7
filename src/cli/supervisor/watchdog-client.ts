/** The wrapper uses this file to start its guardian, to send it orders, and to replace it when it dies. */
import { spawn } from 'node:child_process'
import type { ChildProcess } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { connect } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Backend } from '../../contract.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { mention } from '../output.ts'
import type { Deadline } from './kill-timer.ts'
import { GUARDIAN } from './processes.ts'
import type { Started } from './process-tree.ts'

/** A message from the wrapper to its guardian: one line of JSON. A newer one replaces it. */
export interface Orders extends Deadline {
  readonly signal: NodeJS.Signals
  /** The command, once it is started. */
  readonly child?: Started
  /** The command has ended, and its lock is released. */
  readonly isDone?: boolean
}

/**
 * The code of the guardian, which the bundler puts beside this file (rolldown.config.ts). It is handed over as text. Yarn Plug'n'Play keeps it in
 * a zip file, which a new process cannot read. And a deploy may remove the file while the command runs.
 */
let code: string | undefined

/** If several guardians in a row die within this time, something is wrong with the machine. The next one starts this much later. */
const EARLY_DEATH_MS = 1000
const EARLY_DEATHS_MAX = 3
/** Pause between two attempts to connect to a new guardian, and their number. After that, the command runs without a guardian. */
const TRY_AGAIN_MS = 10
const TRIES_MAX = 500

/** A guard for a command that runs under a lease of this backend. */
export class Guard {
  readonly #backend: Backend
  #orders: Orders = { askAt: Infinity, killAt: Infinity, signal: 'SIGTERM' }
  #process: ChildProcess | undefined
  #earlyDeaths = 0
  /**
   * Only `file:` has one: the descriptor that the guardian and the command keep open, so that the lock is not free before both have ended.
   * On Windows, the pipe on which the guardian listens.
   */
  lifeline: number | string | undefined

  constructor(backend: Backend) {
    this.#backend = backend
  }

  /**
   * Starts the guardian. Nobody has to wait for it: it will read messages that were written before it was ready. Only on Windows, other processes
   * cannot see it before that.
   */
  async start(orders: Orders): Promise<void> {
    this.#orders = orders
    const lifeline =
      'lifeline' in this.#backend ? (this.#backend.lifeline as () => number | string)() : undefined
    this.lifeline = lifeline
    this.#spawn()
    if (typeof lifeline !== 'string') return
    for (let tries = 0; tries < TRIES_MAX && !(await listens(lifeline)); tries += 1)
      await sleep(TRY_AGAIN_MS)
  }

  /** When this returns, the message is in the pipe. It is lost only if the guardian dies, and then the next one gets it. */
  tell(orders: Partial<Orders>): void {
    this.#orders = { ...this.#orders, ...orders }
    this.#process?.stdin?.write(`${JSON.stringify(this.#orders)}\n`)
  }

  #spawn(): void {
    if (this.#orders.isDone) return
    const { lifeline } = this
    const startedAt = realRuntime.monotonicMs()
    const pipe = typeof lifeline === 'string' ? lifeline : ''
    code ??= readFileSync(new URL('./watchdog.js', import.meta.url), 'utf8')
    // The guardian must know how to recognise the command before the command exists. Otherwise: 1. the command is started;  2. this process is
    // killed;  3. nobody knows what to end.
    const guardian = spawn(
      process.execPath,
      ['-e', code, String(process.pid), this.#backend.kind, pipe],
      {
        argv0: GUARDIAN,
        cwd: '/',
        // NODE_OPTIONS could keep the guardian from starting, so it is left out.
        env: {},
        detached: true,
        windowsHide: true,
        stdio: ['pipe', 'ignore', 'ignore', typeof lifeline === 'number' ? lifeline : 'ignore'],
      },
    )
    this.#process = guardian
    guardian.unref()
    // A broken pipe can be ignored: the guardian has ended, and `exit` reports that.
    guardian.stdin!.on('error', () => {})
    this.tell({})
    const ended = (reason: string): void => {
      if (this.#orders.isDone || this.#process !== guardian) return
      this.#process = undefined
      mention(`the guardian ended (${reason}); another takes its place`)
      this.#earlyDeaths =
        realRuntime.monotonicMs() - startedAt < EARLY_DEATH_MS ? this.#earlyDeaths + 1 : 0
      if (this.#earlyDeaths < EARLY_DEATHS_MAX) this.#spawn()
      else setTimeout(() => this.#spawn(), EARLY_DEATH_MS).unref()
    }
    guardian.once('error', (error) => ended(error.message))
    guardian.once('exit', (code, signal) => ended(signal ?? `exit code ${code}`))
  }
}

function listens(pipe: string): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(pipe, () => {
      socket.destroy()
      resolve(true)
    })
    socket.once('error', () => resolve(false))
  })
}
