/**
 * Implements `watch` and `announce` with one file that watchers monitor and announcers write to.
 * Monitoring the log instead would wake a watcher for every command of every lock.
 *
 * The first watcher creates the file. It carries no name, so an announcement wakes all watchers.
 */
import type { FSWatcher } from 'node:fs'
import { closeSync, constants, fchmodSync, openSync, watch, writeSync } from 'node:fs'
import { join } from 'node:path'
import { Watchers } from '../shared/watchers.ts'

const FILE_NAME = 'announcements'
/** In a shared directory, another user could replace the file by a symbolic link or a FIFO. */
const WRITE_FLAGS = constants.O_WRONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK

export class Announcements {
  readonly #watchers = new Watchers()
  #fileWatcher: FSWatcher | undefined

  watch(name: string, listener: () => void): () => void {
    const remove = this.#watchers.add(name, listener)
    return () => {
      remove()
      if (this.#watchers.isEmpty) this.stopMonitoring()
    }
  }

  /** Starts to monitor the file, if there are watchers. Call it before reading the log. */
  monitorIfWatched(directory: string, fileMode: number): void {
    if (this.#fileWatcher || this.#watchers.isEmpty) return
    const path = join(directory, FILE_NAME)
    try {
      createIfMissing(path, fileMode)
      this.#fileWatcher = watch(path, { persistent: false }, (event) => {
        // The file was removed. The next read creates and monitors a new one.
        if (event === 'rename') this.stopMonitoring()
        this.#watchers.notifyAll()
      }).on('error', () => this.stopMonitoring())
    } catch {
      // For example, the user has reached the limit of inotify instances. Watchers also poll.
    }
  }

  announce(directory: string): void {
    try {
      const descriptor = openSync(join(directory, FILE_NAME), WRITE_FLAGS)
      try {
        writeSync(descriptor, '\n', 0)
      } finally {
        closeSync(descriptor)
      }
    } catch {
      // Usually the file is missing, because the store has never had a watcher. Watchers also poll.
    }
  }

  stopMonitoring(): void {
    this.#fileWatcher?.close()
    this.#fileWatcher = undefined
  }
}

function createIfMissing(path: string, mode: number): void {
  let descriptor: number
  try {
    descriptor = openSync(path, 'wx', mode)
  } catch {
    // The file exists already. If it does not, monitoring it fails next.
    return
  }
  try {
    // The umask may have removed the group's permissions.
    fchmodSync(descriptor, mode)
  } finally {
    closeSync(descriptor)
  }
}
