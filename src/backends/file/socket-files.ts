/** The store's directory `s/`, which has the socket and the pipe of each backend instance. */

import {
  closeSync,
  constants,
  lstatSync,
  lutimesSync,
  openSync,
  readdirSync,
  type Stats,
} from 'node:fs'
import { basename, dirname, join } from 'node:path'
import { IS_WINDOWS, resolveSocketPath } from '../../runtime/platform.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { assertNoLink, createFile, NO_FOLLOW_FLAGS, tryUnlink } from './safe-fs.ts'

const TOUCH_INTERVAL_MS = 3_600_000
const PIPE_SUFFIX = '.pipe'
/** The name of an instance's socket or pipe, or its temporary name. */
const PEER_FILE_NAME = /^[\w-]{15}\d{7}(?:\.pipe)?~?$/
/** A path on which every connection fails, without proving a death. */
const UNREACHABLE_PATH = '/dev/null/unreachable'

export class SocketFiles {
  readonly #instanceId: string
  readonly #socketDirectory: string
  readonly #socketDirectoryFd: number
  readonly #fileMode: number
  #touchedAt = 0

  constructor(storeDirectory: string, instance: string, mode: number) {
    this.#instanceId = instance
    this.#socketDirectory = join(storeDirectory, 's')
    this.#socketDirectoryFd = openSync(this.#socketDirectory, constants.O_RDONLY | NO_FOLLOW_FLAGS)
    this.#fileMode = mode
  }

  get directory(): string {
    return this.#socketDirectory
  }

  /** Lists the names that look like those of sockets and pipes. */
  listNames(): string[] {
    return readdirSync(this.#socketDirectory).filter((name) => PEER_FILE_NAME.test(name))
  }

  /** Lists the instance of each socket and pipe. On Windows, this includes those of other stores. */
  listInstances(): string[] {
    const [directory, prefix] = IS_WINDOWS
      ? [dirname(this.getSocketPath('')), basename(this.getSocketPath(''))]
      : [this.#socketDirectory, '']
    const names = readdirSync(directory).filter((name) =>
      IS_WINDOWS ? name.startsWith(prefix) : this.stat(name),
    )
    return names.map((name) => parseInstanceId(name.slice(prefix.length)))
  }

  hasPipe(instance: string): boolean {
    return this.stat(instance + PIPE_SUFFIX) !== undefined
  }

  /** Removes the socket and pipe of another instance. */
  remove(instance: string): void {
    for (const name of [instance, instance + PIPE_SUFFIX])
      if (PEER_FILE_NAME.test(name) && this.stat(name)) tryUnlink(join(this.#socketDirectory, name))
  }

  removeOwn(): void {
    tryUnlink(join(this.#socketDirectory, this.#instanceId))
    tryUnlink(this.getPipePath(this.#instanceId))
  }

  /** Records that this instance's socket is new, so that its timestamp needs no refresh yet. */
  recordCreation(): void {
    this.#touchedAt = realRuntime.monotonicMs()
  }

  /**
   * Refreshes the timestamps of the socket and pipe, so that cleaners of `/tmp` keep them while a
   * lock is held for weeks. systemd-tmpfiles removes files after ten days. It spares live sockets,
   * but only by their bound name, and this one was renamed. Without the file, a crash would not be
   * detected until the TTL expires.
   */
  refreshTimestamps(): void {
    const now = realRuntime.monotonicMs()
    if (now - this.#touchedAt < TOUCH_INTERVAL_MS) return
    this.#touchedAt = now
    const seconds = realRuntime.wallMs() / 1000
    for (const path of [this.getSocketPath(this.#instanceId), this.getPipePath(this.#instanceId)]) {
      try {
        lutimesSync(path, seconds, seconds)
      } catch {
        // The file was never created or has been removed. Peers then fall back to the TTL.
      }
    }
  }

  /**
   * Throws the file system's error if no file can be created at all, as on a full disk. Neither
   * `listen` nor `mkfifo` tells its caller why it has failed, so that would look like a sandbox.
   */
  assertCanCreateFiles(): void {
    const path = join(dirname(this.#socketDirectory), `tmp.${this.#instanceId}.0`)
    tryUnlink(path)
    closeSync(createFile(path, this.#fileMode))
    tryUnlink(path)
  }

  /** The directory may have been replaced since the store was opened. */
  assertDirectoryIsNoLink(): void {
    assertNoLink(this.#socketDirectory, lstatSync(this.#socketDirectory, { throwIfNoEntry: false }))
  }

  /**
   * Returns the status of a socket or pipe in the store, or `undefined` for anything else. Names
   * come from the log, where any user of the store can forge them.
   */
  stat(name: string): Stats | undefined {
    try {
      const stats = lstatSync(join(this.#socketDirectory, name), { throwIfNoEntry: false })
      if (!stats?.isSocket() && !stats?.isFIFO()) return undefined
      this.assertDirectoryIsNoLink()
      return stats
    } catch {
      // Like a missing file, this proves nothing about the peer, and the TTL applies.
      return undefined
    }
  }

  /** Returns the address to connect to. `connect` would follow a link to any service's socket. */
  getPeerAddress(name: string): string {
    return IS_WINDOWS || this.stat(name) ? this.getSocketPath(name) : UNREACHABLE_PATH
  }

  getSocketPath(instance: string): string {
    return resolveSocketPath(this.#socketDirectory, this.#socketDirectoryFd, instance)
  }

  getPipePath(instance: string): string {
    return join(this.#socketDirectory, instance + PIPE_SUFFIX)
  }

  close(): void {
    closeSync(this.#socketDirectoryFd)
  }
}

/** Returns the instance ID in the file name of a socket or pipe. */
export function parseInstanceId(name: string): string {
  return name.endsWith(PIPE_SUFFIX) ? name.slice(0, -PIPE_SUFFIX.length) : name
}
