import { type ChildProcess, fork } from 'node:child_process'
import { finished } from 'node:stream/promises'
import { killOnExit } from '../../harness/processes/kill-on-exit.ts'
import type { WorkerMessage, WorkerReplies, WorkerRequest } from './worker.ts'

const NODE_FLAGS = [
  '--expose-gc',
  // The worker handles warnings itself.
  '--no-warnings',
  // V8 would otherwise discard unused bytecode and enlarge the young generation during the run.
  '--no-flush-bytecode',
  '--max-semi-space-size=4',
]

/** Controls a process that runs `worker.ts`. */
export class ClientProcess {
  readonly #child: ChildProcess
  /** Resolves with the exit code, which is `null` after a signal. */
  readonly #exited: Promise<number | null>
  /** Resolves when the process has exited, with an error that contains its output. */
  readonly #exitError: Promise<Error>
  #stderr = ''
  #onReply: (value: unknown) => void = () => {}

  /** @param onResetPoint - Called twice in each cycle: during the burst, and under steady load. */
  constructor(name: string, url: string, onResetPoint: () => void) {
    this.#child = fork(new URL('worker.ts', import.meta.url), [url, name], {
      execArgv: [...process.execArgv, ...NODE_FLAGS],
      stdio: ['ignore', 'ignore', 'pipe', 'ipc'],
    })
    killOnExit(this.#child)
    this.#child.stderr?.on('data', (chunk: Buffer) => (this.#stderr += chunk.toString()))
    this.#child.on('message', (message: WorkerMessage) =>
      message.type === 'reply' ? this.#onReply(message.value) : onResetPoint(),
    )
    // A message to a process that has exited cannot be sent. `call` reports the exit instead.
    this.#child.on('error', () => {})
    this.#exited = new Promise((resolve) => this.#child.once('exit', resolve))
    this.#exitError = this.#exited.then(() => this.#createExitError(name))
  }

  /** Sends a request, and resolves with its reply. Only one request may be in flight. */
  call<R extends WorkerRequest>(request: R): Promise<WorkerReplies[R['type']]> {
    return new Promise((resolve, reject) => {
      this.#onReply = resolve as (value: unknown) => void
      void this.#exitError.then(reject)
      this.#child.send(request)
    })
  }

  /** Closes the IPC channel, and waits until the process has exited by itself. */
  async waitForExit(): Promise<void> {
    if (this.#child.connected) this.#child.disconnect()
    if ((await this.#exited) !== 0) throw await this.#exitError
  }

  async kill(): Promise<void> {
    this.#child.kill('SIGKILL')
    await this.#exited
  }

  async #createExitError(name: string): Promise<Error> {
    const { stderr, exitCode, signalCode } = this.#child
    // The pipe may still have output when the process exits.
    if (stderr) await finished(stderr)
    const reason = this.#stderr.trim() || (signalCode ?? `exit code ${exitCode}`)
    return new Error(`the ${name} client has exited: ${reason}`)
  }
}
