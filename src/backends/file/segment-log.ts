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
 * at the seal. It writes a temporary file and hard-links it into place, which is atomic.
 *
 * Segment numbers only increase. Segments are removed lowest first, and only when two newer ones
 * exist, so the highest segment is always the current one. A process whose segment has been removed
 * has fallen behind.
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

import {
  closeSync,
  constants,
  fdatasyncSync,
  fstatSync,
  linkSync,
  lstatSync,
  readdirSync,
  readSync,
  statSync,
  writeSync,
} from 'node:fs'
import { join } from 'node:path'
import { versionError } from '../../backend-kit/errors.ts'
import { getErrorCode } from '../../errors/error-info.ts'
import { BackendError, type BackendErrorCode, StoreRemovedError } from '../../errors/errors.ts'
import { isOwnerless } from '../../queue/entry.ts'
import type { ClockReading } from '../../queue/expiry.ts'
import { NO_BOOT_ID, syncDirectoryEntry } from '../../runtime/platform.ts'
import type { ClockIdentity, FileClock } from './clock.ts'
import { type FileModes, STALE_TEMP_FILE_AGE_MS } from './directory.ts'
import {
  decodeChecksummed,
  decodeLine,
  encodeChecksummed,
  encodeLine,
  forEachLine,
  type LogLine,
  type LogOp,
} from './log-line.ts'
import { type OpResult, Replica, type ReplicaState } from './replica.ts'
import { createFile, openFile, tryUnlink } from './safe-fs.ts'

/**
 * The version of the line and state format. It must also change when the rules of the lock table
 * change, because each process replays the log with its own rules.
 */
export const LOG_FORMAT_VERSION = 1
/**
 * A segment is sealed once it has grown by this much, or by four times the size of its initial
 * state if that is more. This bounds the time needed to open a store.
 */
const ROTATION_THRESHOLD_BYTES = 256 * 1024
/** How far ahead fencing tokens are reserved, in wall-clock microseconds: one disk sync an hour. */
const TOKEN_RESERVATION_WINDOW_MICROS = 3600e6
/** The name of a reservation file is this prefix and the highest reserved fencing token. */
const RESERVATION_PREFIX = 'fencing-token.'
/** How often to check that the segment's path still refers to the open file. */
const PATH_CHECK_INTERVAL_MS = 10
/** The length of a line's checksum and final newline. */
const TAIL_BYTES = 9
/** The retry limit for races with segment rotation. Reaching it indicates a different fault. */
const MAX_ATTEMPTS = 1000

interface SegmentHeader extends ClockIdentity {
  readonly format: number
}

interface Segment {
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

/**
 * Refuses a segment whose leases were last written before this boot began, by the wall clock. A
 * step of that clock looks the same, so the caller must prove that their owners are gone.
 */
export class UnconfirmedRebootError extends BackendError {
  readonly segmentNumber: number
  /** Private, so that a logger does not print the store's state with the error. */
  readonly #replica: Replica

  constructor({ code, message }: BackendError, segmentNumber: number, replica: Replica) {
    super(code, message)
    this.segmentNumber = segmentNumber
    this.#replica = replica
  }

  /** The segment's state, without its expired entries. */
  get replica(): Replica {
    return this.#replica
  }
}

export class SegmentLog {
  readonly #directory: string
  readonly #fileModes: FileModes
  readonly #instanceId: string
  readonly #clock: FileClock
  readonly #callbacks: LogEvents
  readonly #abandonedSegmentNumber: number | undefined
  #buffer: Buffer = Buffer.allocUnsafe(64 * 1024)
  #segment: Segment
  #replica: Replica = new Replica()
  readonly #directoryInode: number | undefined
  #pathCheckedAt = 0

  /**
   * @param abandonedSegment - The number of a segment that no process uses. It is replaced if its
   *   format is incompatible, or if it predates this boot.
   */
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
    this.#abandonedSegmentNumber = abandonedSegment
    this.#directoryInode = getInode(directory)
    this.#segment = this.#openCurrentSegment()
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
    const upTo = fencingToken + TOKEN_RESERVATION_WINDOW_MICROS
    const { fd } = openFile(
      join(this.#directory, `${RESERVATION_PREFIX}${upTo}`),
      constants.O_WRONLY | constants.O_CREAT,
      this.#fileModes.file,
    )
    try {
      syncDirectoryEntry(this.#directory, fd)
    } finally {
      closeSync(fd)
    }
    for (const lower of listFileNumbers(this.#directory, RESERVATION_PREFIX).filter(
      (each) => each < upTo,
    ))
      tryUnlink(join(this.#directory, `${RESERVATION_PREFIX}${lower}`))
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
    if (fstatSync(fd).nlink > 0 && this.#findHighestSegmentNumber() === number)
      this.#createSegment(number + 1, this.#replica.dump())
    this.#segment = this.#openCurrentSegment()
    closeSync(fd)
    if (this.#segment.number !== number + 1) this.#callbacks.onSegmentsSkipped()
  }

  /**
   * Opens the highest segment, and then checks that it is still the highest, which proves that it
   * was never removed. Without the check, this process could end up alone in a stale segment:
   * 1. It lists the segments and is paused.
   * 2. Other processes rotate the log and remove the segment that it saw.
   * 3. Another paused process resumes and recreates that segment.
   * 4. This process opens the recreated file.
   */
  #openCurrentSegment(): Segment {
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
      this.#replica = new Replica(state)
      return segment
    }
    throw new BackendError(
      'UNAVAILABLE',
      `the lock store ${this.#directory}: opening the log failed ${MAX_ATTEMPTS} times; check whether another program modifies the directory`,
    )
  }

  #openSegment(number: number): Segment | undefined {
    const path = this.#getSegmentPath(number)
    try {
      const { fd, inode } = openFile(
        path,
        constants.O_RDWR | constants.O_APPEND,
        this.#fileModes.file,
      )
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
    const { boot, namespace } = this.#clock.identity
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
      const isCrashDamage = header ? header.boot !== boot : isBlank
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
    const isBootUnknown = header.boot === NO_BOOT_ID || boot === NO_BOOT_ID
    const isOurBoot = isBootUnknown ? !this.#hasClockGoneBack(segment, state) : header.boot === boot
    if (header.namespace === namespace && isOurBoot) return state
    const lastTime = this.#assertNotInUseUnderOtherClock(segment, header, state)
    this.#replaceSegment(segment, lastTime, () => {
      // Check again after sealing. Otherwise a lock that a process with the other clock acquired
      // between the first check and the seal would be dropped.
      this.#assertNotInUseUnderOtherClock(segment, header, state)
      return this.#replayIntoNewReplica(segment, state).rebaseAfterBoot(
        this.#clock.now(),
        this.#readReservedToken(),
      )
    })
    return undefined
  }

  /**
   * Checks that a segment written under a different clock is no longer in use.
   *
   * @returns The time of the segment's last line.
   * @throws `INVALID_CONFIG` if a process that uses the segment may still be alive.
   */
  #assertNotInUseUnderOtherClock(
    segment: Segment,
    header: SegmentHeader,
    state: ReplicaState,
  ): ClockReading {
    const { boot, namespace } = this.#clock.identity
    const last = this.#replayIntoNewReplica(segment, state)
    const now = this.#clock.now()
    const isOurNamespace = header.namespace === namespace
    // Only a monotonic clock that has gone backwards proves a reboot, and thus that the segment's
    // users are dead. A different boot ID does not, because a container may have its own.
    if (isOurNamespace && now.monotonicMs < last.now.monotonicMs) return last.now
    // No reboot is evident, so any queue entry may belong to a live process with another clock: one
    // in another time namespace, or across Windows and WSL, which can share a directory.
    if (header.boot === boot || header.boot === NO_BOOT_ID || boot === NO_BOOT_ID) {
      if (last.table.entryCount === 0) return last.now
      throw this.#closeSegmentWithError(
        segment,
        'INVALID_CONFIG',
        'is in use by processes with a different clock (a container with its own time namespace, or another operating system); use a separate directory for each',
      )
    }
    // The boot IDs differ, but the holders may be alive in a container, so the segment is in use
    // until their leases expire. If their monotonic clock differs from this process's, estimate the
    // elapsed time from the wall clock.
    const elapsedMs = Math.max(0, now.wallMs - last.now.wallMs)
    const estimatedNow = { monotonicMs: last.now.monotonicMs + elapsedMs, wallMs: now.wallMs }
    if (!last.pruneAndCheckInUse(isOurNamespace ? now : estimatedNow)) return last.now
    // After a short boot, the new uptime may already exceed the old one.
    const uptimeMs = Math.max(now.monotonicMs, this.#clock.readUptimeMs?.() ?? 0)
    const predatesBoot = isOurNamespace && elapsedMs > uptimeMs
    if (predatesBoot && segment.number === this.#abandonedSegmentNumber) return last.now
    const refusal = this.#closeSegmentWithError(
      segment,
      'INVALID_CONFIG',
      'is in use by processes with a different boot id, probably in a container; use a separate directory for each',
    )
    throw predatesBoot ? new UnconfirmedRebootError(refusal, segment.number, last) : refusal
  }

  /**
   * Whether the monotonic clock is behind the segment's last timestamp. The clock is read after the
   * segment, because other processes may still be appending.
   */
  #hasClockGoneBack(segment: Segment, state: ReplicaState): boolean {
    const last = this.#replayIntoNewReplica(segment, state)
    return last.now.monotonicMs > this.#clock.now().monotonicMs
  }

  /** Replays a whole segment into a new replica, without modifying the file. */
  #replayIntoNewReplica(segment: Segment, state: ReplicaState): Replica {
    const replica = new Replica(state)
    forEachLine(readWholeFile(segment.fd).subarray(segment.preambleLength), (bytes) => {
      const line = decodeLine(bytes)
      if (line) replica.apply(line)
      return !replica.isSealed
    })
    return replica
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
    return new Replica().rebaseAfterBoot(this.#clock.now(), this.#readReservedToken())
  }

  /** Creates a segment unless it exists, and removes obsolete files. */
  #createSegment(number: number, state: ReplicaState): void {
    const temporary = join(this.#directory, `tmp.${this.#instanceId}.${number}`)
    const header: SegmentHeader = { format: LOG_FORMAT_VERSION, ...this.#clock.identity }
    const mustBeDurable = hasOwnerlessEntries(state)
    tryUnlink(temporary)
    const fd = createFile(temporary, this.#fileModes.file)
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

  #readReservedToken(): number {
    return Math.max(0, ...listFileNumbers(this.#directory, RESERVATION_PREFIX))
  }

  #getSegmentPath(number: number): string {
    return join(this.#directory, `log.${number}`)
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

function isRetainingRelease(op: LogOp): boolean {
  return op.op === 'release' && op.retainMs > 0
}

function hasOwnerlessEntries({ table }: ReplicaState): boolean {
  return table.queues.some(({ entries }) => entries.some(isOwnerless))
}

function listFileNumbers(directory: string, prefix: string): number[] {
  return readdirSync(directory)
    .filter((name) => name.startsWith(prefix) && /^\d{1,16}$/.test(name.slice(prefix.length)))
    .map((name) => Number(name.slice(prefix.length)))
}

function getInode(path: string): number | undefined {
  return statSync(path, { throwIfNoEntry: false })?.ino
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
