/**
 * Changes the clocks of a process while a test runs: the wall clock jumps, or both clocks run slow. (If only the monotonic clock were
 * slow, the wall clock would make up for it.)
 *
 * A small C library stands between the process and the clocks of the system. It reads a dial that the test turns. This needs Linux and a
 * C compiler.
 */
import { spawnSync } from 'node:child_process'
import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { machineNow } from '../../verify/torture/clock.ts'

export class Dial {
  /** The environment of the process whose clocks this dial changes. */
  readonly env: NodeJS.ProcessEnv
  readonly #path: string
  readonly #sinceMs = machineNow()
  readonly #rate: number
  #aheadMs = 0

  /** Whether there is a C compiler. */
  static get possible(): boolean {
    return compiled() !== undefined
  }

  /** Returns `undefined` if there is no compiler. @param rate the speed of the clocks: 0.9 is slow */
  static make(rate = 1): Dial | undefined {
    const library = compiled()
    return library === undefined ? undefined : new Dial(library, rate)
  }

  private constructor(library: string, rate: number) {
    this.#rate = rate
    this.#path = join(mkdtempSync(join(tmpdir(), 'holdfast-dial-')), 'dial')
    this.env = { LD_PRELOAD: library, HOLDFAST_DIAL: this.#path }
    this.#write()
  }

  /** Lets the wall clock jump ahead by so many milliseconds, or back. */
  leap(ms: number): void {
    this.#aheadMs += ms
    this.#write()
  }

  /** The time on the machine's monotonic clock when the clock of the process shows `at`. */
  machineTime(at: number): number {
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

function compiled(): string | undefined {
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
