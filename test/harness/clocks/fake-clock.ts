/**
 * Manipulates the clocks of another process: shifts its wall clock, or slows both clocks. Slowing
 * only the monotonic clock would have no effect, because the wall clock would compensate.
 *
 * An `LD_PRELOAD` library (clock.c) intercepts the clock calls and reads its settings from a shared
 * file. Requires Linux and a C compiler.
 */

import { spawnSync } from 'node:child_process'
import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { hostNow } from './host-clock.ts'

/** Valkey 9.1 reads the wall clock only once per millisecond (valkey-io/valkey#3193). */
const JUMP_NOTICE_MS = 2

export class FakeClock {
  /** The environment variables for the process that gets this clock. */
  readonly env: NodeJS.ProcessEnv
  readonly #path: string
  readonly #sinceMs = hostNow()
  readonly #rate: number
  #aheadMs = 0

  /** Whether there is a C compiler. */
  static get isSupported(): boolean {
    return compileLibrary() !== undefined
  }

  /**
   * Creates a fake clock, or returns `undefined` if there is no C compiler.
   *
   * @param rate - The clock speed; 0.9 is 10% slow.
   */
  static create(rate = 1): FakeClock | undefined {
    const library = compileLibrary()
    return library === undefined ? undefined : new FakeClock(library, rate)
  }

  private constructor(library: string, rate: number) {
    this.#rate = rate
    this.#path = join(mkdtempSync(join(tmpdir(), 'holdfast-fake-clock-')), 'settings')
    this.env = { LD_PRELOAD: library, HOLDFAST_FAKE_CLOCK: this.#path }
    this.#write()
  }

  /** Shifts the wall clock by `ms`, which may be negative. */
  jump(ms: number): void {
    this.#aheadMs += ms
    this.#write()
    // Blocks, so that this process sends no command that the server would run on the old time.
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, JUMP_NOTICE_MS)
  }

  /** Converts a time on the process's monotonic clock to the host's monotonic clock. */
  toHostTime(at: number): number {
    return this.#sinceMs + (at - this.#sinceMs) / this.#rate
  }

  end(): void {
    rmSync(join(this.#path, '..'), { recursive: true })
  }

  #write(): void {
    const bytes = Buffer.alloc(24)
    bytes.writeBigInt64LE(BigInt(Math.round(this.#aheadMs * 1e6)), 0)
    bytes.writeBigInt64LE(BigInt(Math.round(this.#sinceMs * 1e6)), 8)
    bytes.writeDoubleLE(this.#rate, 16)
    // Write in place: the process has mapped this file into its memory.
    writeFileSync(this.#path, bytes, { flag: existsSync(this.#path) ? 'r+' : 'w' })
  }
}

let library: string | undefined

function compileLibrary(): string | undefined {
  if (library !== undefined) return library
  if (process.platform !== 'linux' || spawnSync('cc', ['--version']).status !== 0) return undefined
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-clock-'))
  process.once('exit', () => rmSync(directory, { recursive: true, force: true }))
  const path = join(directory, 'clock.so')
  const source = fileURLToPath(new URL('clock.c', import.meta.url))
  const { status, stderr } = spawnSync('cc', ['-O2', '-shared', '-fPIC', '-o', path, source], {
    encoding: 'utf8',
  })
  if (status !== 0) throw new Error(`clock.c was not compiled: ${stderr}`)
  return (library = path)
}
