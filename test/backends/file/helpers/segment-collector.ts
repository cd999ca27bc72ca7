/**
 * Reads the complete log of a `file:` store, including segments that rotation has deleted.
 *
 * The test opens each segment as soon as it exists, and reads all of them at the end. Holders wait
 * until the newest segment is open, so none is missed. Copying would miss lines appended later, and
 * a hard link would change the link count, which the backend checks.
 */

import { closeSync, fstatSync, openSync, readdirSync, readSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import { onTestFinished } from 'vitest'
import {
  decodeLine,
  decodeChecksummed,
  forEachLine,
} from '../../../../src/backends/file/log-line.ts'
import { Replica, type ReplicaState } from '../../../../src/backends/file/replica.ts'
import type { WorkerContext } from '../../../harness/helpers/worker.ts'
import { createTempDirectory } from '../../../harness/helpers/workers.ts'

/** Runs in a worker: each holder waits until the test has opened the newest segment. */
export function waitForCollector(
  context: WorkerContext,
  { store, progressFile }: { store: string; progressFile: string },
): void {
  const { readFileSync, readdirSync } = process.getBuiltinModule('node:fs')
  const getNewestSegment = (): number =>
    Math.max(...readdirSync(store).map((name) => Number(/^log\.(\d+)$/.exec(name)?.[1] ?? 0)))
  context.onCriticalSection = async () => {
    while (getNewestSegment() > Number(readFileSync(progressFile, 'utf8')))
      await new Promise((resolve) => void setTimeout(resolve, 1))
  }
}

/** Opens every segment of a store from now on. */
export class SegmentCollector {
  readonly store: string
  /** A file with the number of the newest segment that was opened. */
  readonly progressFile: string = join(createTempDirectory(), 'seen')
  readonly #segments = new Map<number, number>()
  #isStopped = false

  constructor(store: string) {
    this.store = store
    writeFileSync(this.progressFile, '0')
    void this.#collect()
    onTestFinished(() => {
      this.#isStopped = true
      for (const fd of this.#segments.values()) closeSync(fd)
    })
  }

  /** The number of segments so far. */
  get count(): number {
    return this.#segments.size
  }

  /**
   * Reads all segments in their order.
   *
   * @returns the number of torn lines
   * @throws if a segment is missing, has no seal, or does not continue the one before it
   */
  read(): number {
    this.#openNewSegments()
    let replica: Replica | undefined
    let tornLineCount = 0
    for (let segmentNumber = 1; segmentNumber <= this.count; segmentNumber += 1) {
      const fd = this.#segments.get(segmentNumber)
      if (fd === undefined) throw new Error(`log.${segmentNumber} was not seen`)
      const bytes = Buffer.alloc(fstatSync(fd).size)
      readSync(fd, bytes, 0, bytes.length, 0)
      const headerLines: Buffer[] = []
      const start = forEachLine(bytes, (line) => headerLines.push(line) < 2)
      const current = new Replica(JSON.parse(decodeChecksummed(headerLines[1]!)!) as ReplicaState)
      // The process that created a segment must have read the segment before it in the same way.
      if (replica && !isDeepStrictEqual(replica.dump(), current.dump()))
        throw new Error(
          `log.${segmentNumber} does not start from where log.${segmentNumber - 1} ended`,
        )
      forEachLine(bytes.subarray(start), (text) => {
        const line = decodeLine(text)
        if (line) current.apply(line)
        else tornLineCount += 1
        return !current.isSealed
      })
      if (!current.isSealed && segmentNumber < this.count)
        throw new Error(`log.${segmentNumber} has no seal`)
      replica = current
    }
    return tornLineCount
  }

  async #collect(): Promise<void> {
    for (; !this.#isStopped; await sleep(1)) this.#openNewSegments()
  }

  #openNewSegments(): void {
    for (const name of readdirSync(this.store).filter((entry) => entry.startsWith('log.'))) {
      const segmentNumber = Number(name.slice('log.'.length))
      if (this.#segments.has(segmentNumber)) continue
      this.#segments.set(segmentNumber, openSync(join(this.store, name), 'r'))
      writeFileSync(this.progressFile, String(Math.max(...this.#segments.keys())))
    }
  }
}
