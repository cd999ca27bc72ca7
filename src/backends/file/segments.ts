/**
 * Opens, creates, replaces and removes the files of the log.
 *
 * Segment numbers only increase. Segments are removed lowest first, and only when two newer ones
 * exist, so the highest segment is always the current one. A process whose segment has been removed
 * has fallen behind.
 */

import {
  closeSync,
  constants,
  fdatasyncSync,
  fstatSync,
  linkSync,
  lstatSync,
  readdirSync,
  readSync,
  writeSync,
} from 'node:fs'
import { join } from 'node:path'
import { versionError } from '../../backend-kit/errors.ts'
import { getErrorCode } from '../../errors/error-info.ts'
import { BackendError, type BackendErrorCode } from '../../errors/errors.ts'
import { isOwnerless } from '../../queue/entry.ts'
import type { ClockReading } from '../../queue/expiry.ts'
import { syncDirectoryEntry } from '../../runtime/platform.ts'
import {
  assertNotInUseUnderOtherClock,
  isUnderOurClock,
  type SegmentUnderCheck,
} from './boot-check.ts'
import type { ClockIdentity, FileClock } from './clock.ts'
import { STALE_TEMP_FILE_AGE_MS, listFileNumbers } from './directory.ts'
import {
  decodeChecksummed,
  decodeLine,
  encodeChecksummed,
  encodeLine,
  forEachLine,
} from './log-line.ts'
import { Replica, type ReplicaState } from './replica.ts'
import { createFile, openFile, tryUnlink } from './safe-fs.ts'
import { readReservedToken } from './token-reservation.ts'

/**
 * The version of the line and state format. It must also change when the rules of the lock table
 * change, because each process replays the log with its own rules.
 */
export const LOG_FORMAT_VERSION = 1
/** The length of a line's checksum and final newline. */
export const TAIL_BYTES = 9
/** The retry limit for races with segment rotation. Reaching it indicates a different fault. */
export const MAX_ATTEMPTS = 1000

interface SegmentHeader extends ClockIdentity {
  readonly format: number
}

export interface Segment {
  readonly number: number
  readonly fd: number
  readonly path: string
  readonly inode: number
  /** The length of the header and the initial state. */
  preambleLength: number
  /** How far the file has been read and applied. */
  offset: number
  /** The last bytes before `offset`, used to detect that the file was truncated or overwritten. */
  readonly lastReadBytes: Buffer
}

export class Segments {
  readonly #directory: string
  readonly #fileMode: number
  readonly #instanceId: string
  readonly #clock: FileClock
  readonly #abandonedSegmentNumber: number | undefined

  /**
   * @param abandonedSegment - The number of a segment that no process uses. It is replaced if its
   *   format is incompatible, or if it predates this boot.
   */
  constructor(
    directory: string,
    fileMode: number,
    instance: string,
    clock: FileClock,
    abandonedSegment: number | undefined,
  ) {
    this.#directory = directory
    this.#fileMode = fileMode
    this.#instanceId = instance
    this.#clock = clock
    this.#abandonedSegmentNumber = abandonedSegment
  }

  /**
   * Opens the highest segment, and then checks that it is still the highest, which proves that it
   * was never removed. Without the check, this process could end up alone in a stale segment:
   * 1. It lists the segments and is paused.
   * 2. Other processes rotate the log and remove the segment that it saw.
   * 3. Another paused process resumes and recreates that segment.
   * 4. This process opens the recreated file.
   */
  openCurrent(): { segment: Segment; state: ReplicaState } {
    for (let attempt = 0; attempt < MAX_ATTEMPTS; attempt += 1) {
      const number = this.#findHighestSegmentNumber()
      if (number === 0) {
        this.#createSegment(1, this.#createInitialState())
        continue
      }
      const segment = this.#openSegment(number)
      // Another process removed the segment after it was listed.
      if (!segment) continue
      if (this.#findHighestSegmentNumber() !== number) {
        closeSync(segment.fd)
        continue
      }
      const state = this.#readInitialStateOrReplaceSegment(segment)
      if (!state) continue
      return { segment, state }
    }
    throw new BackendError(
      'UNAVAILABLE',
      `the lock store ${this.#directory}: opening the log failed ${MAX_ATTEMPTS} times; check whether another program modifies the directory`,
    )
  }

  /** Creates the successor of a sealed segment from the state at its seal, unless one exists. */
  createSuccessor({ number, fd }: Segment, replica: Replica): void {
    if (fstatSync(fd).nlink > 0 && this.#findHighestSegmentNumber() === number)
      this.#createSegment(number + 1, replica.dump())
  }

  #openSegment(number: number): Segment | undefined {
    const path = this.#getSegmentPath(number)
    try {
      const { fd, inode } = openFile(path, constants.O_RDWR | constants.O_APPEND, this.#fileMode)
      return {
        number,
        fd,
        path,
        inode,
        preambleLength: 0,
        offset: 0,
        lastReadBytes: Buffer.alloc(TAIL_BYTES),
      }
    } catch (error) {
      if (getErrorCode(error) === 'ENOENT') return undefined
      throw error
    }
  }

  /** Returns a segment's initial state, or `undefined` if the segment had to be replaced. */
  #readInitialStateOrReplaceSegment(segment: Segment): ReplicaState | undefined {
    const bytes = readWholeFile(segment.fd)
    const lines: Buffer[] = []
    segment.preambleLength = forEachLine(bytes, (line) => lines.push(line) < 2)
    segment.offset = segment.preambleLength
    bytes.copy(segment.lastReadBytes, 0, Math.max(0, segment.preambleLength - TAIL_BYTES))
    const isBlank = isBlankSegment(bytes)
    const header = isBlank
      ? undefined
      : (parseChecksummedJsonLine(lines[0]) as SegmentHeader | undefined)
    const state = parseChecksummedJsonLine(lines[1]) as ReplicaState | undefined
    if (header && header.format !== LOG_FORMAT_VERSION) {
      closeSync(segment.fd)
      if (segment.number !== this.#abandonedSegmentNumber)
        throw versionError(`the lock store ${this.#directory}`, header.format, LOG_FORMAT_VERSION)
      this.#createSegment(segment.number + 1, this.#createInitialState())
      return undefined
    }
    // If the state was lost, the seal of another starting process may be in its place.
    if (!header || !state?.table) {
      // A system crash can leave the last segment empty or incomplete. Other damage is not
      // repaired.
      const isCrashDamage = header ? header.boot !== this.#clock.identity.boot : isBlank
      if (!isCrashDamage) {
        throw this.#closeSegmentWithError(
          segment,
          'STORE_CORRUPT',
          `has a corrupt log file ${segment.path}; stop all processes that use the store, then remove its directory`,
        )
      }
      this.#replaceSegment(segment, this.#clock.now(), () => this.#createInitialState())
      return undefined
    }
    const checked: SegmentUnderCheck = {
      number: segment.number,
      header,
      isAbandoned: segment.number === this.#abandonedSegmentNumber,
      replay: () => replayIntoNewReplica(segment, state),
      closeWithError: (code, message) => this.#closeSegmentWithError(segment, code, message),
    }
    if (isUnderOurClock(checked, this.#clock)) return state
    const lastTime = assertNotInUseUnderOtherClock(checked, this.#clock)
    this.#replaceSegment(segment, lastTime, () => {
      // Check again after sealing. Otherwise a lock that a process with the other clock acquired
      // between the first check and the seal would be dropped.
      assertNotInUseUnderOtherClock(checked, this.#clock)
      return checked.replay().rebaseAfterBoot(this.#clock.now(), readReservedToken(this.#directory))
    })
    return undefined
  }

  /**
   * Seals an unusable segment and creates its successor.
   *
   * @param now - The seal's timestamp. It must be on the old segment's clock, so that the segment's
   *   time does not jump at the end.
   */
  #replaceSegment(segment: Segment, now: ClockReading, createState: () => ReplicaState): void {
    // If a process is unexpectedly still appending, the seal shows it that the segment has ended.
    const seal = encodeLine({ instance: this.#instanceId, now, ops: [{ op: 'seal' }] })
    try {
      writeLine(segment.fd, seal)
    } catch (error) {
      closeSync(segment.fd)
      throw error
    }
    const state = createState()
    closeSync(segment.fd)
    this.#createSegment(segment.number + 1, state)
  }

  #createInitialState(): ReplicaState {
    return new Replica().rebaseAfterBoot(this.#clock.now(), readReservedToken(this.#directory))
  }

  /** Creates a segment unless it exists, and removes obsolete files. */
  #createSegment(number: number, state: ReplicaState): void {
    const temporary = join(this.#directory, `tmp.${this.#instanceId}.${number}`)
    const header: SegmentHeader = { format: LOG_FORMAT_VERSION, ...this.#clock.identity }
    const mustBeDurable = hasOwnerlessEntries(state)
    tryUnlink(temporary)
    const fd = createFile(temporary, this.#fileMode)
    try {
      for (const part of [header, state]) writeAll(fd, encodeChecksummed(JSON.stringify(part)))
      // Sync the contents before linking the file into place. If the directory entry reached the
      // disk first, a crash could leave an empty current segment.
      if (mustBeDurable) fdatasyncSync(fd)
      this.#publishSegment(temporary, number)
      // Sync the new segment's directory entry before older segments are removed, or a crash could
      // lose the ownerless entries.
      if (mustBeDurable) syncDirectoryEntry(this.#directory, fd)
    } finally {
      closeSync(fd)
      tryUnlink(temporary)
    }
    // Remove all but the two highest segments, lowest first. A sealed segment that still exists
    // then always has its successor, so a lagging process does not create that successor again.
    const numbers = listFileNumbers(this.#directory, 'log.').sort((a, b) => a - b)
    for (const lower of numbers.slice(0, -2)) tryUnlink(this.#getSegmentPath(lower))
    this.#removeStaleTempFiles()
  }

  /** Publishes a temporary file as a segment, unless another process has created that segment. */
  #publishSegment(temporary: string, number: number): void {
    try {
      linkSync(temporary, this.#getSegmentPath(number))
    } catch (error) {
      // ENOENT can also mean that another process created the segment first. If its wall clock was
      // ahead, it then removed this process's temporary file as stale.
      const isSwept = getErrorCode(error) === 'ENOENT' && this.#findHighestSegmentNumber() >= number
      if (getErrorCode(error) !== 'EEXIST' && !isSwept) throw error
    }
  }

  /** Removes the unfinished segments of processes that died while creating them. */
  #removeStaleTempFiles(): void {
    for (const name of readdirSync(this.#directory).filter((each) =>
      /^tmp\.[\w-]{22}\.\d+$/.test(each),
    )) {
      const path = join(this.#directory, name)
      const modifiedAt = lstatSync(path, { throwIfNoEntry: false })?.mtimeMs ?? Infinity
      if (this.#clock.now().wallMs - modifiedAt > STALE_TEMP_FILE_AGE_MS) tryUnlink(path)
    }
  }

  #findHighestSegmentNumber(): number {
    return Math.max(0, ...listFileNumbers(this.#directory, 'log.'))
  }

  #getSegmentPath(number: number): string {
    return join(this.#directory, `log.${number}`)
  }

  /** Closes an unusable segment, and returns the error to throw. */
  #closeSegmentWithError(segment: Segment, code: BackendErrorCode, message: string): BackendError {
    closeSync(segment.fd)
    return new BackendError(code, `the lock store ${this.#directory} ${message}`)
  }
}

/**
 * Seals the newest segment, whatever its format. All versions understand seals and the format
 * number in the header.
 *
 * @returns The segment's number.
 */
export function sealNewestSegment(
  directory: string,
  fileMode: number,
  instance: string,
  wallMs: number,
): number {
  const number = Math.max(0, ...listFileNumbers(directory, 'log.'))
  const path = join(directory, `log.${number}`)
  const { fd } = openFile(path, constants.O_WRONLY | constants.O_APPEND, fileMode)
  try {
    // Use time 0, because the segment may have been written under a different monotonic clock.
    writeLine(fd, encodeLine({ instance, now: { monotonicMs: 0, wallMs }, ops: [{ op: 'seal' }] }))
  } finally {
    closeSync(fd)
  }
  return number
}

/**
 * Whether a segment is empty or zeroed, apart from the seals of processes that are replacing it. A
 * last line without its newline may be a seal that is still being written.
 */
function isBlankSegment(bytes: Buffer): boolean {
  const lines = bytes
    .toString('latin1')
    .replace(/\n\[.*$/, '')
    .split('\n')
  return lines.every((line) => line.replaceAll('\0', '') === '' || line.includes('[{"op":"seal"}]'))
}

function hasOwnerlessEntries({ table }: ReplicaState): boolean {
  return table.queues.some(({ entries }) => entries.some(isOwnerless))
}

/** Replays a whole segment into a new replica, without modifying the file. */
function replayIntoNewReplica(segment: Segment, state: ReplicaState): Replica {
  const replica = new Replica(state)
  forEachLine(readWholeFile(segment.fd).subarray(segment.preambleLength), (bytes) => {
    const line = decodeLine(bytes)
    if (line) replica.apply(line)
    return !replica.isSealed
  })
  return replica
}

function parseChecksummedJsonLine(line: Buffer | undefined): unknown {
  const json = line && decodeChecksummed(line)
  return json === undefined ? undefined : JSON.parse(json)
}

/** Reads a whole file, independently of the descriptor's position. */
function readWholeFile(fd: number): Buffer {
  let bytes = Buffer.alloc(fstatSync(fd).size)
  for (;;) {
    const length = readSync(fd, bytes, 0, bytes.length, 0)
    const size = fstatSync(fd).size
    if (size <= bytes.length) return bytes.subarray(0, length)
    bytes = Buffer.alloc(2 * size)
  }
}

/**
 * Appends a line that may safely appear twice. After a short write, the whole line is repeated,
 * because another process may have appended in between. On a full disk, that repetition throws.
 */
function writeLine(fd: number, line: Buffer): void {
  while (writeSync(fd, line) < line.length);
}

function writeAll(fd: number, bytes: Buffer): void {
  for (let written = 0; written < bytes.length;) written += writeSync(fd, bytes, written)
}
