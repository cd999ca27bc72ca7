/** Drives a real terminal through tmux: sends keys and reads the screen. */

import { execFileSync, spawnSync } from 'node:child_process'
import { join } from 'node:path'
import { onTestFinished } from 'vitest'
import { BIN, type CliSandbox, until } from '../../harness/helpers/cli.ts'

export const hasTmux: boolean = spawnSync('tmux', ['-V']).status === 0

export class Terminal {
  readonly #socket: string

  /**
   * Opens a shell in a window `columns` wide. It defines `hf` as `holdfast run` on the test's
   * store.
   */
  constructor(sandbox: CliSandbox, columns: number) {
    this.#socket = join(sandbox.dir, 'tmux')
    const shell = `PS1='. ' ENV= DIR=${sandbox.dir} sh -i`
    this.#tmux('-f', '/dev/null', 'new-session', '-d', '-x', String(columns), '-y', '24', shell)
    onTestFinished(() => void spawnSync('tmux', ['-S', this.#socket, 'kill-server']))
    // Wait for the first prompt, because the shell may drop earlier keys.
    while (!this.screen.startsWith('.')) sleepSync()
    this.type(
      `hf() { ${process.execPath} ${BIN} run --url '${sandbox.url}' "$@"; }; PS1='$ '; clear`,
    )
    // Wait until the screen is cleared, because the clearing would also remove newer text.
    while (!this.screen.startsWith('$')) sleepSync()
  }

  /** Type a line and press Enter. */
  type(line: string): void {
    this.write(line)
    this.press('Enter')
  }

  /** Type without pressing Enter. */
  write(text: string): void {
    this.#tmux('send-keys', '-l', text)
  }

  /** Press a key: `C-c`, `C-z`, `Enter`. */
  press(key: string): void {
    this.#tmux('send-keys', key)
  }

  get screen(): string {
    return this.#tmux('capture-pane', '-p')
  }

  async waitForScreen(pattern: RegExp): Promise<string> {
    await until(
      () => pattern.test(this.screen),
      () => `${String(pattern)} on the screen, which shows: ${this.screen}`,
    )
    return this.screen
  }

  #tmux(...args: string[]): string {
    return execFileSync('tmux', ['-S', this.#socket, ...args], { encoding: 'utf8' })
  }
}

function sleepSync(): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20)
}
