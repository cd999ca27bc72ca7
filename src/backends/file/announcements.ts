/**
 * Implements `watch` and `announce` with one file that watchers monitor and announcers write to.
 * Monitoring the log instead would wake a watcher for every command of every lock.
 *
 * The first watcher creates the file. It carries no name, so an announcement wakes all watchers.
 */

import { closeSync, constants, type FSWatcher, watch, writeSync } from 'node:fs'
import { join } from 'node:path'
import { Watchers } from '../../backend-kit/watchers.ts'
import { createFile, openFile } from './safe-fs.ts'

const FILE_NAME = 'announcements'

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
      closeSync(createOrOpen(path, fileMode))
      this.#fileWatcher = watch(path, { persistent: false }, (event) => {
        // The file was removed. The next read creates and monitors a new one.
        if (event === 'rename') this.stopMonitoring()
        this.#watchers.notifyAll()
      }).on('error', () => this.stopMonitoring())
    } catch {
      // For example, the user has reached the limit of inotify instances. Watchers also poll.
    }
  }

  announce(directory: string, fileMode: number): void {
    try {
      const { fd } = openFile(join(directory, FILE_NAME), constants.O_WRONLY, fileMode)
      try {
        writeSync(fd, '\n', 0)
      } finally {
        closeSync(fd)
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

function createOrOpen(path: string, mode: number): number {
  try {
    return createFile(path, mode)
  } catch {
    // Usually the file exists already. Opening it rejects a link, which `watch` would follow.
    return openFile(path, constants.O_RDONLY, mode).fd
  }
}
