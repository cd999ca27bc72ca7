/** A small tmpfs, for tests that need a full disk. */

import { execFileSync } from 'node:child_process'
import { appendFileSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

/** The reason for a skipped test. */
export const NO_SMALL_DISK = 'a small disk of its own takes root, and the right to mount'

export class SmallDisk {
  readonly directory = mkdtempSync(join(tmpdir(), 'holdfast-disk-'))

  /** Whether this process has permission to mount a file system. */
  static get isSupported(): boolean {
    const disk = SmallDisk.mount('64k')
    disk?.end()
    return disk !== undefined
  }

  /**
   * Mounts a disk, or returns `undefined` if this process lacks the permission.
   *
   * @param size - A tmpfs size, such as `256k`.
   * @param inodes - The maximum number of files, or 0 for no limit.
   */
  static mount(size: string, inodes = 0): SmallDisk | undefined {
    const disk = new SmallDisk()
    try {
      run(
        'mount',
        '-t',
        'tmpfs',
        '-o',
        `size=${size},nr_inodes=${inodes},mode=700`,
        'tmpfs',
        disk.directory,
      )
      return disk
    } catch {
      rmSync(disk.directory, { recursive: true })
      return undefined
    }
  }

  /** Fills the disk to the last byte. */
  fill(): void {
    writeFileSync(this.#filler, '')
    for (let size = 1 << 20; size >= 1;) {
      try {
        appendFileSync(this.#filler, Buffer.alloc(size, 1))
      } catch {
        size = Math.floor(size / 2)
      }
    }
  }

  free(): void {
    rmSync(this.#filler, { force: true })
  }

  remount(access: 'ro' | 'rw'): void {
    run('mount', '-o', `remount,${access}`, this.directory)
  }

  end(): void {
    run('umount', '-l', this.directory)
    rmSync(this.directory, { recursive: true })
  }

  get #filler(): string {
    return join(this.directory, 'filler')
  }
}

function run(command: string, ...args: string[]): void {
  execFileSync(command, args, { stdio: 'ignore' })
}
