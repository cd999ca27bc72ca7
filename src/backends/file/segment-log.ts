/**
 * The lock-free, append-only log behind the `file:` backend.
 *
 * All processes append to one file and replay it, so each builds the same replica of the queues. An
 * operation takes effect at its position in the file, and its result is known once the file has
 * been replayed up to there. The file is never locked, so a process that is paused or killed at any
 * instruction cannot block the others.
 *
 * A `seal` operation ends a segment that has grown too long. Lines after the seal are ignored, and
 * their writers repeat them in the next segment. Any process can create that segment from the state
 * at the seal. It writes a temporary file and hard-links it into place, which is atomic
 * (`segments.ts`).
 *
 * Only ownerless entries survive a reboot: detached requests and retained entries. The log is
 * therefore synced to disk only after a command that changes such an entry, and when a new segment
 * inherits one.
 *
 *   log.N             segment N: a header, the initial state, then log lines
 *   fencing-token.N   tokens up to N are reserved; synced to disk before any of them is issued
 *   s/INSTANCE        the socket of a backend instance
 *   tmp.*             a segment that is being created
 */

import { closeSync, fdatasyncSync, readSync, statSync, writeSync } from 'node:fs'
import { BackendError, StoreRemovedError } from '../../errors/errors.ts'
import { syncDirectoryEntry } from '../../runtime/platform.ts'
import type { FileClock } from './clock.ts'
import type { FileModes } from './directory.ts'
import { decodeLine, encodeLine, forEachLine, type LogLine, type LogOp } from './log-line.ts'
import { type OpResult, Replica } from './replica.ts'
import { MAX_ATTEMPTS, type Segment, Segments, TAIL_BYTES } from './segments.ts'
import { writeTokenReservation } from './token-reservation.ts'

/**
 * A segment is sealed once it has grown by this much, or by four times the size of its initial
 * state if that is more. This bounds the time needed to open a store.
 */
const ROTATION_THRESHOLD_BYTES = 256 * 1024
/** How often to check that the segment's path still refers to the open file. */
const PATH_CHECK_INTERVAL_MS = 10

/** A line that this process has appended, and its encoding without newlines. */
interface WrittenLine {
  readonly record: LogLine
  readonly bytes: Buffer
  /** Whether the line has changed a detached lease. Known once the line has been replayed. */
  hasChangedDetachedLease: boolean
}

export interface LogEvents {
  /** Called after each line is applied. `isOwnLine` is true if this log has just written it. */
  onLineApplied(isOwnLine: boolean): void
  /**
   * Called when this process fell behind and jumped over whole segments. Its replica is current,
   * but `onLineApplied` was not called for the skipped lines, so waiters may have missed a grant.
   */
  onSegmentsSkipped(): void
}

export class SegmentLog {
  readonly #directory: string
  readonly #fileModes: FileModes
  readonly #instanceId: string
  readonly #clock: FileClock
  readonly #callbacks: LogEvents
  readonly #segments: Segments
  #buffer: Buffer = Buffer.allocUnsafe(64 * 1024)
  #segment: Segment
  #replica: Replica
  readonly #directoryInode: number | undefined
  #pathCheckedAt = 0

  /** @param abandonedSegment - A segment to replace, as for `Segments`. */
  constructor(
    directory: string,
    modes: FileModes,
    instance: string,
    clock: FileClock,
    events: LogEvents,
    abandonedSegment?: number,
  ) {
    this.#directory = directory
    this.#fileModes = modes
    this.#instanceId = instance
    this.#clock = clock
    this.#callbacks = events
    this.#segments = new Segments(directory, modes.file, instance, clock, abandonedSegment)
    this.#directoryInode = getInode(directory)
    const { segment, state } = this.#segments.openCurrent()
    this.#segment = segment
    this.#replica = new Replica(state)
  }

  get replica(): Replica {
    return this.#replica
  }

  /** Appends `ops` as one line, so that they take effect atomically, and returns their results. */
  commit(ops: readonly LogOp[]): OpResult[] {
    for (let attempt = 0; attempt < MAX_ATTEMPTS; attempt += 1) {
      const previousSegment = this.#segment
      const written = this.#append(ops)
      if (!written) continue
      const results = this.#replay(written)
      if (results) {
        this.#assertStoreNotRemoved()
        if (written.hasChangedDetachedLease || ops.some(isRetainingRelease)) this.#syncToDisk()
        return results
      }
      // The appended line was not replayed. If the segment has changed, the line came after a seal
      // and is ignored, so it is safe to append it again. Otherwise it may still take effect, and a
      // retry could apply it twice.
      if (this.#segment === previousSegment)
        throw new BackendError(
          'UNAVAILABLE',
          `the lock store ${this.#directory}: a line that was just appended is missing from the log; check whether another program modifies the directory`,
        )
    }
    throw new BackendError(
      'UNAVAILABLE',
      `the lock store ${this.#directory}: appending to the log failed ${MAX_ATTEMPTS} times; check the disk, and whether another program modifies the directory`,
    )
  }

  /** Applies the lines that other processes have appended. */
  catchUp(): void {
    this.#replay()
    this.#assertStoreNotRemoved()
  }

  /** Ensures that a newly assigned fencing token is never reissued, even after a system crash. */
  reserveTokens(fencingToken: number): void {
    if (fencingToken <= this.#replica.reservedToken) return
    const upTo = writeTokenReservation(this.#directory, this.#fileModes.file, fencingToken)
    this.commit([{ op: 'reserveTokens', fencingToken: upTo }])
  }

  /**
   * Seals the segment if it has grown too long. One attempt is enough: if another process seals it
   * first, the segment has ended anyway.
   */
  rotateIfNeeded(): void {
    const { offset, preambleLength } = this.#segment
    if (offset > preambleLength + Math.max(ROTATION_THRESHOLD_BYTES, 4 * preambleLength))
      this.#replay(this.#append([{ op: 'seal' }]))
  }

  close(): void {
    closeSync(this.#segment.fd)
  }

  /**
   * Makes all lines read so far durable. Syncing only the current segment is enough, because its
   * initial state includes the effects of all earlier segments.
   */
  #syncToDisk(): void {
    fdatasyncSync(this.#segment.fd)
    // Also sync the segment's directory entry, which the segment's creator may not have done.
    syncDirectoryEntry(this.#directory, this.#segment.fd)
  }

  /**
   * Appends a line. Returns `undefined` if a short write tore it, so that all readers ignore it.
   */
  #append(ops: readonly LogOp[]): WrittenLine | undefined {
    const line: LogLine = { instance: this.#instanceId, now: this.#clock.now(), ops }
    const bytes = encodeLine(line)
    const written = writeSync(this.#segment.fd, bytes)
    // If a short write omitted only the final newline, complete the line and count it as written.
    // The leading newline of the next line would make it valid anyway.
    if (written === bytes.length - 1) writeSync(this.#segment.fd, '\n')
    if (written < bytes.length - 1) return undefined
    return { record: line, bytes: bytes.subarray(1, -1), hasChangedDetachedLease: false }
  }

  /** Applies all new lines. Returns the results of `ownLine`, unless a seal preceded it. */
  #replay(ownLine?: WrittenLine): OpResult[] | undefined {
    let results: OpResult[] | undefined
    for (;;) {
      // The segment is sealed, but an earlier attempt to move to the next one failed, for example
      // because the disk was full. Try again.
      if (this.#replica.isSealed) {
        this.#advanceSegment()
        if (ownLine) return undefined
      }
      const segment = this.#segment
      const { fd, offset, lastReadBytes } = segment
      const length = readSync(fd, this.#buffer, 0, this.#buffer.length, offset - TAIL_BYTES)
      // The last line read has disappeared: the file was truncated, perhaps to free disk space, or
      // restored from an old copy. Seal it and continue from the in-memory state, unless another
      // process has already created the next segment.
      if (length < TAIL_BYTES || lastReadBytes.compare(this.#buffer, 0, TAIL_BYTES) !== 0) {
        this.#append([{ op: 'seal' }])
        this.#advanceSegment()
        if (ownLine) return undefined
        continue
      }
      const consumedBytes = forEachLine(this.#buffer.subarray(TAIL_BYTES, length), (bytes) => {
        const isOwnLine =
          ownLine !== undefined && results === undefined && bytes.equals(ownLine.bytes)
        const line = isOwnLine ? ownLine.record : decodeLine(bytes)
        // An invalid checksum means a torn line from a killed writer. All readers ignore it.
        if (!line) return true
        const lineResults = this.#replica.apply(line)
        if (isOwnLine) {
          results = lineResults
          ownLine.hasChangedDetachedLease = this.#replica.table.hasDetachedLeaseChanged
        }
        this.#callbacks.onLineApplied(isOwnLine)
        return !this.#replica.isSealed
      })
      segment.offset += consumedBytes
      this.#buffer.copy(lastReadBytes, 0, consumedBytes, consumedBytes + TAIL_BYTES)
      if (this.#replica.isSealed) {
        this.#advanceSegment()
        // If there are no results, `ownLine` follows the seal and has no effect.
        if (ownLine) return results
      } else if (length < this.#buffer.length) {
        return results
      } else if (consumedBytes === 0) {
        this.#buffer = Buffer.allocUnsafe(2 * this.#buffer.length)
      }
    }
  }

  /**
   * Moves on from a sealed segment, and creates the next one if it does not exist.
   *
   * A process that is paused after the existence check may recreate a segment that others have
   * since created, sealed and removed, and would be its only user. It therefore always continues in
   * the highest segment, not necessarily the one it created.
   */
  #advanceSegment(): void {
    const { number, fd } = this.#segment
    // The directory was replaced. The new one has a different log and lacks this instance's socket.
    if (getInode(this.#directory) !== this.#directoryInode)
      throw new StoreRemovedError(this.#directory)
    this.#segments.createSuccessor(this.#segment, this.#replica)
    const { segment, state } = this.#segments.openCurrent()
    this.#replica = new Replica(state)
    this.#segment = segment
    closeSync(fd)
    if (this.#segment.number !== number + 1) this.#callbacks.onSegmentsSkipped()
  }

  /**
   * Throws `StoreRemovedError` if the store was removed or moved. Such a store no longer provides
   * mutual exclusion, because new processes create another one.
   *
   * The check costs as much as appending a line, so it is rate-limited. A lock that is granted
   * between two checks is lost at its holder's next command.
   */
  #assertStoreNotRemoved(): void {
    const { path, inode } = this.#segment
    const { monotonicMs } = this.#clock.now()
    if (monotonicMs - this.#pathCheckedAt < PATH_CHECK_INTERVAL_MS) return
    this.#pathCheckedAt = monotonicMs
    // A segment file that is gone may just have been rotated away, in which case the open file
    // contains a seal. Without a seal, the store itself was removed.
    if (getInode(path) !== inode && !this.#replayAndDetectRotation())
      throw new StoreRemovedError(this.#directory)
  }

  /** Applies new lines, and returns whether they led to another segment. */
  #replayAndDetectRotation(): boolean {
    const previousSegment = this.#segment
    this.#replay()
    return this.#segment !== previousSegment
  }
}

function isRetainingRelease(op: LogOp): boolean {
  return op.op === 'release' && op.retainMs > 0
}

function getInode(path: string): number | undefined {
  return statSync(path, { throwIfNoEntry: false })?.ino
}
