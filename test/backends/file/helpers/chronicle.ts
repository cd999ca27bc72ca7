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
import type { ReplicaState } from '../../../../src/backends/file/replica.ts'
import { Replica } from '../../../../src/backends/file/replica.ts'
import type { WorkerContext } from '../../../helpers/worker.ts'
import { createTempDirectory } from '../../../helpers/workers.ts'

/** Runs in a worker: each holder waits until the test has opened the newest segment. */
export function showSegments(
  stage: WorkerContext,
  { store, seen }: { store: string; seen: string },
): void {
  const { readFileSync, readdirSync } = process.getBuiltinModule('node:fs')
  const newest = (): number =>
    Math.max(...readdirSync(store).map((name) => Number(/^log\.(\d+)$/.exec(name)?.[1] ?? 0)))
  stage.onCriticalSection = async () => {
    while (newest() > Number(readFileSync(seen, 'utf8')))
      await new Promise((resolve) => void setTimeout(resolve, 1))
  }
}

/** Opens every segment of a store from now on. */
export class Collector {
  readonly store: string
  /** A file with the number of the newest segment that was opened. */
  readonly seen: string = join(createTempDirectory(), 'seen')
  readonly #segments = new Map<number, number>()
  #done = false

  constructor(store: string) {
    this.store = store
    writeFileSync(this.seen, '0')
    void this.#collect()
    onTestFinished(() => {
      this.#done = true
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
    let torn = 0
    for (let number = 1; number <= this.count; number += 1) {
      const fd = this.#segments.get(number)
      if (fd === undefined) throw new Error(`log.${number} was not seen`)
      const bytes = Buffer.alloc(fstatSync(fd).size)
      readSync(fd, bytes, 0, bytes.length, 0)
      const head: Buffer[] = []
      const start = forEachLine(bytes, (line) => head.push(line) < 2)
      const now = new Replica(JSON.parse(decodeChecksummed(head[1]!)!) as ReplicaState)
      // The process that created a segment must have read the segment before it in the same way.
      if (replica && !isDeepStrictEqual(replica.dump(), now.dump()))
        throw new Error(`log.${number} does not start from where log.${number - 1} ended`)
      forEachLine(bytes.subarray(start), (text) => {
        const line = decodeLine(text)
        if (line) now.apply(line)
        else torn += 1
        return !now.isSealed
      })
      if (!now.isSealed && number < this.count) throw new Error(`log.${number} has no seal`)
      replica = now
    }
    return torn
  }

  async #collect(): Promise<void> {
    for (; !this.#done; await sleep(1)) this.#openNewSegments()
  }

  #openNewSegments(): void {
    for (const name of readdirSync(this.store).filter((each) => each.startsWith('log.'))) {
      const number = Number(name.slice('log.'.length))
      if (this.#segments.has(number)) continue
      this.#segments.set(number, openSync(join(this.store, name), 'r'))
      writeFileSync(this.seen, String(Math.max(...this.#segments.keys())))
    }
  }
}
