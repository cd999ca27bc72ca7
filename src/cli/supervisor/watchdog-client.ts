/**
 * The supervisor's side of the watchdog: spawns it, sends it updates, and restarts it if it dies.
 */

import { type ChildProcess, spawn } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { connect } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import type { FileBackend } from '../../backends/file/index.ts'
import type { Backend } from '../../contract.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { logDebug } from '../output.ts'
import type { KillDeadline } from './kill-timer.ts'
import type { ProcessIdentity } from './process-tree.ts'
import { WATCHDOG_TITLE } from './processes.ts'

/** The state that the supervisor sends to its watchdog as a JSON line. Each replaces the last. */
export interface WatchdogState extends KillDeadline {
  readonly signal: NodeJS.Signals
  /** The command, once it has been spawned. */
  readonly child?: ProcessIdentity
  /** True after the command has exited and the lock is released. The watchdog then exits. */
  readonly isDone?: boolean
}

/**
 * The watchdog's source code, which the bundler emits beside this file (rolldown.config.ts). It is
 * cached and passed as an argument, because a new process cannot read Yarn Plug'n'Play zip files,
 * and a deploy may delete the file while the command runs.
 */
let watchdogSource: string | undefined

/**
 * A watchdog that dies within this time counts as an early death. After several in a
 * row, each restart is delayed by the same time.
 */
const EARLY_DEATH_THRESHOLD_MS = 1000
const EARLY_DEATHS_BEFORE_BACKOFF = 3
/**
 * The interval between attempts to connect to a new watchdog's named pipe on Windows. After
 * `MAX_CONNECT_ATTEMPTS`, the command starts without confirmation that a watchdog is running.
 */
const CONNECT_RETRY_MS = 10
const MAX_CONNECT_ATTEMPTS = 500

/** Keeps a watchdog process running for one command. */
export class WatchdogClient {
  readonly #backend: Backend
  #state: WatchdogState = { terminateAt: Infinity, killAt: Infinity, signal: 'SIGTERM' }
  #watchdogProcess: ChildProcess | undefined
  #earlyDeathCount = 0
  /**
   * The descriptor of the socket by which other clients of the `file:` backend tell that the holder
   * is alive. The watchdog and the command keep it open, so that the lock stays held until both
   * have exited. On Windows, the name of the pipe that the watchdog listens on instead.
   */
  lockLivenessHandle: number | string | undefined

  constructor(backend: Backend) {
    this.#backend = backend
  }

  /**
   * Spawns the watchdog. Its stdin buffers messages, so there is no need to wait for it to start.
   * The exception is the `file:` backend on Windows, where this waits until the watchdog listens on
   * the named pipe by which other clients tell that the holder is alive.
   */
  async start(state: WatchdogState): Promise<void> {
    this.#state = state
    const lockLivenessHandle = (this.#backend as Partial<FileBackend>).openLivenessHandle?.()
    this.lockLivenessHandle = lockLivenessHandle
    this.#spawn()
    if (typeof lockLivenessHandle !== 'string') return
    for (
      let attempts = 0;
      attempts < MAX_CONNECT_ATTEMPTS && !(await isPipeListening(lockLivenessHandle));
      attempts += 1
    )
      await sleep(CONNECT_RETRY_MS)
  }

  /** Writes the updated state to the pipe. If the watchdog dies, its replacement gets the state. */
  update(state: Partial<WatchdogState>): void {
    this.#state = { ...this.#state, ...state }
    this.#watchdogProcess?.stdin?.write(`${JSON.stringify(this.#state)}\n`)
  }

  /**
   * Ends the watchdog without harm to the command's daemons. A running watchdog ignores TERM, and
   * exits when it reads the state. One that is still starting dies at once, which saves a short
   * command the rest of that start.
   */
  stop(): void {
    this.update({ isDone: true })
    // There is no pid if the spawn failed. Signalling pid 0 would hit the supervisor's own group.
    if (this.#watchdogProcess?.pid !== undefined) this.#watchdogProcess.kill('SIGTERM')
  }

  #spawn(): void {
    if (this.#state.isDone) return
    const { lockLivenessHandle } = this
    const startedAt = realRuntime.monotonicMs()
    const pipe = typeof lockLivenessHandle === 'string' ? lockLivenessHandle : ''
    const pausesDuringSuspend = this.#backend.policy?.pausesDuringSuspend === true
    watchdogSource ??= readFileSync(new URL('./watchdog.js', import.meta.url), 'utf8')
    // Pass the supervisor's pid as an argument. With it, the watchdog can find the command by an
    // inherited descriptor (`DESCENDANT_MARKER_FD`), even if the supervisor is killed before it
    // reports the command's pid.
    const watchdog = spawn(
      process.execPath,
      ['-e', watchdogSource, String(process.pid), String(pausesDuringSuspend), pipe],
      {
        argv0: WATCHDOG_TITLE,
        cwd: '/',
        // An inherited NODE_OPTIONS could prevent the watchdog from starting.
        env: {},
        detached: true,
        windowsHide: true,
        stdio: [
          'pipe',
          'ignore',
          'ignore',
          typeof lockLivenessHandle === 'number' ? lockLivenessHandle : 'ignore',
        ],
      },
    )
    this.#watchdogProcess = watchdog
    watchdog.unref()
    // A broken pipe means that the watchdog has died, which the `exit` listener handles.
    watchdog.stdin!.on('error', () => {})
    this.update({})
    const handleExit = (reason: string): void => {
      if (this.#state.isDone || this.#watchdogProcess !== watchdog) return
      this.#watchdogProcess = undefined
      logDebug(`the watchdog exited (${reason}); restarting it`)
      this.#earlyDeathCount =
        realRuntime.monotonicMs() - startedAt < EARLY_DEATH_THRESHOLD_MS
          ? this.#earlyDeathCount + 1
          : 0
      if (this.#earlyDeathCount < EARLY_DEATHS_BEFORE_BACKOFF) this.#spawn()
      else setTimeout(() => this.#spawn(), EARLY_DEATH_THRESHOLD_MS).unref()
    }
    watchdog.once('error', (error) => handleExit(error.message))
    watchdog.once('exit', (code, signal) => handleExit(signal ?? `exit code ${code}`))
  }
}

function isPipeListening(pipe: string): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(pipe, () => {
      socket.destroy()
      resolve(true)
    })
    socket.once('error', () => resolve(false))
  })
}
