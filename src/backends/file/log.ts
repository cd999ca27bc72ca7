/**
 * The log: a store that no process can block.
 *
 * All processes append to one file, and read what all have appended. From that, each one builds the same replica of the queues. A verb
 * takes effect at its place in the file. Its outcome is known once everything up to that place has been read. Nobody locks the file, so a
 * process that is stopped or killed at any instruction stops nobody else.
 *
 * A `seal` ends a file that has grown long. Lines after a seal are void, and their writers repeat them in the next segment. Any process can
 * make that segment from the state at the seal. It writes a temporary file and links it into place, so that the segment is there as a whole
 * or not at all.
 *
 * Segment numbers only grow. The lowest segment is removed first, and only when the one after the next is there. So the highest segment is
 * always the current one. A process that finds its own segment removed has been left behind.
 *
 * Only lingering entries, such as completed jobs, outlive a reboot. So the log is synced to disk
 * only after a `leave` that lingers, and when a new segment inherits such an entry.
 *
 *   log.N        segment N: a header, the state it starts from, then lines
 *   fence.F      fences up to F may have been handed out; synced to disk before one of them is
 *   s/INSTANCE   the socket of a process
 *   tmp.*        a segment that is being made
 */
import {
  closeSync,
  constants,
  fchmodSync,
  fdatasyncSync,
  fstatSync,
  linkSync,
  openSync,
  readdirSync,
  readSync,
  statSync,
  unlinkSync,
  writeSync,
} from 'node:fs'
import { join } from 'node:path'
import type { BackendErrorCode } from '../../errors.ts'
import { BackendError } from '../../errors.ts'
import { wrongFormat } from '../shared/errors.ts'
import type { ClockReading } from '../engine/lock-table.ts'
import { NO_BOOT_ID, syncNewFile } from '../shared/platform.ts'
import { codeOf } from '../../util/error-info.ts'
import type { ClockIdentity, FileClock } from './clock.ts'
import type { Modes } from './directory.ts'
import type { LogLine, LogVerb } from './log-line.ts'
import { decodeLine, decodeText, eachLine, encodeLine, encodeText } from './log-line.ts'
import type { ReplicaState, VerbAnswer } from './replica.ts'
import { Replica } from './replica.ts'

/** The format of the lines and of the state. It also changes with the rules of the queue, because each process replays the log by its own. */
export const FORMAT = 1
/** A segment is sealed when it has grown by this much, or by four times its first state if that is more. So opening a store stays quick. */
const SEGMENT_BYTES = 256 * 1024
/** Fences are reserved on disk this far ahead, in microseconds of the wall clock. That makes one sync an hour. */
const RESERVE_AHEAD = 3600e6
/** How often to check whether the path still leads to the file that we have open. */
const PATH_CHECK_MS = 10
/** Long enough for the checksum of a line, and its end. */
const TAIL_BYTES = 9
/** Making a segment takes milliseconds. If a temporary file is older than this, its maker has died. */
const LITTER_AGE_MS = 600_000
/** If there is another segment in each of this many tries, something else is wrong. */
const TRIES_MAX = 1000

interface Header extends ClockIdentity {
  readonly format: number
}

interface Segment {
  readonly number: number
  readonly fd: number
  readonly path: string
  readonly inode: number
  /** The length of the header and the state. */
  headBytes: number
  /** How far the file has been read and applied. */
  offset: number
  /** The bytes right before that. */
  readonly tail: Buffer
}

/** A line of this process, and its bytes without line ends. */
interface Written {
  readonly line: LogLine
  readonly bytes: Buffer
}

export interface LogEvents {
  /** A line was applied. `mine` means that this process has just written it. */
  applied(mine: boolean): void
  /** Segments were skipped. The state after them is known, but not what happened in them. */
  skipped(): void
}

export class Log {
  readonly #directory: string
  readonly #modes: Modes
  readonly #instance: string
  readonly #clock: FileClock
  readonly #events: LogEvents
  readonly #unused: number | undefined
  #buffer: Buffer = Buffer.allocUnsafe(64 * 1024)
  #segment: Segment
  #replica: Replica = new Replica()
  readonly #inode: number | undefined
  #pathCheckedAt = 0

  /** @param unused the number of a sealed segment that no process uses. If it has another format, a new log begins after it */
  constructor(
    directory: string,
    modes: Modes,
    instance: string,
    clock: FileClock,
    events: LogEvents,
    unused?: number,
  ) {
    this.#directory = directory
    this.#modes = modes
    this.#instance = instance
    this.#clock = clock
    this.#events = events
    this.#unused = unused
    this.#inode = inodeOf(directory)
    this.#segment = this.#open()
  }

  get replica(): Replica {
    return this.#replica
  }

  /** Writes `verbs` as one line, so that all take effect at the same place, and returns the outcome of each. */
  exchange(ops: readonly LogVerb[]): VerbAnswer[] {
    for (let tries = 0; tries < TRIES_MAX; tries += 1) {
      const before = this.#segment
      const written = this.#append(ops)
      if (!written) continue
      const answers = this.#read(written)
      if (answers) {
        this.#assertLinked()
        if (ops.some(isLingeringLeave)) this.#syncToDisk()
        return answers
      }
      // A line after a seal is void, and is written again. Without a seal, the line may count, and writing it again would carry it out
      // twice.
      if (this.#segment === before)
        throw new BackendError(
          'UNAVAILABLE',
          `the lock store ${this.#directory}: a line that was written is missing`,
        )
    }
    throw new BackendError(
      'UNAVAILABLE',
      `the lock store ${this.#directory}: no line could be appended in ${TRIES_MAX} tries`,
    )
  }

  /** Reads what others have written. */
  sync(): void {
    this.#read()
    this.#assertLinked()
  }

  /** Makes sure that `fence`, which was just drawn, will never be drawn again, not even after a crash of the machine. */
  reserve(fencingToken: number): void {
    if (fencingToken <= this.#replica.reserved) return
    const upTo = fencingToken + RESERVE_AHEAD
    const fd = openSync(join(this.#directory, `fence.${upTo}`), 'a', this.#modes.file)
    try {
      syncNewFile(this.#directory, fd)
    } finally {
      closeSync(fd)
    }
    for (const lower of numbersIn(this.#directory, 'fence.').filter((each) => each < upTo))
      remove(join(this.#directory, `fence.${lower}`))
    this.exchange([{ op: 'reserve', fencingToken: upTo }])
  }

  /** Ends a segment that has grown long. One try is enough: if our seal lands after that of another process, the segment has ended anyway. */
  tidy(): void {
    const { offset, headBytes } = this.#segment
    if (offset > headBytes + Math.max(SEGMENT_BYTES, 4 * headBytes))
      this.#read(this.#append([{ op: 'seal' }]))
  }

  close(): void {
    closeSync(this.#segment.fd)
  }

  /**
   * Makes everything that was read so far durable. After a rotation, the current segment's first
   * state includes the lines of the previous segment.
   */
  #syncToDisk(): void {
    fdatasyncSync(this.#segment.fd)
    // The process that created the segment may not have synced its name.
    syncNewFile(this.#directory, this.#segment.fd)
  }

  /** Writes a line. `undefined` means that it is torn before the end of its checksum, and counts for nobody. */
  #append(ops: readonly LogVerb[]): Written | undefined {
    const line: LogLine = { instance: this.#instance, now: this.#clock.now(), ops }
    const bytes = encodeLine(line)
    const written = writeSync(this.#segment.fd, bytes)
    // A line that lacks only its line end still counts, as soon as somebody writes the next one.
    if (written === bytes.length - 1) writeSync(this.#segment.fd, '\n')
    return written >= bytes.length - 1 ? { line, bytes: bytes.subarray(1, -1) } : undefined
  }

  /** Applies all new lines. Returns the answers to `own`, unless a seal came before it. */
  #read(own?: Written): VerbAnswer[] | undefined {
    let answers: VerbAnswer[] | undefined
    for (;;) {
      // The segment was sealed before this call, so the last attempt to go on has failed, on a full disk for example.
      if (this.#replica.sealed) {
        this.#advance()
        if (own) return undefined
      }
      const segment = this.#segment
      const { fd, offset, tail } = segment
      const length = readSync(fd, this.#buffer, 0, this.#buffer.length, offset - TAIL_BYTES)
      // The line that we read last is no longer there. Somebody has emptied all logs, perhaps because the disk is full, or has put an old copy
      // back. So end this segment, and go on with what we know, unless somebody else was faster.
      if (length < TAIL_BYTES || tail.compare(this.#buffer, 0, TAIL_BYTES) !== 0) {
        this.#append([{ op: 'seal' }])
        this.#advance()
        if (own) return undefined
        continue
      }
      const used = eachLine(this.#buffer.subarray(TAIL_BYTES, length), (bytes) => {
        const mine = own !== undefined && answers === undefined && bytes.equals(own.bytes)
        const line = mine ? own.line : decodeLine(bytes)
        // A line without a valid checksum is torn, because its writer was killed. It counts for nobody.
        if (!line) return true
        const given = this.#replica.apply(line)
        if (mine) answers = given
        this.#events.applied(mine)
        return !this.#replica.sealed
      })
      segment.offset += used
      this.#buffer.copy(tail, 0, used, used + TAIL_BYTES)
      if (this.#replica.sealed) {
        this.#advance()
        // Without an answer, our own line comes after the seal and is void.
        if (own) return answers
      } else if (length < this.#buffer.length) {
        return answers
      } else if (used === 0) {
        this.#buffer = Buffer.allocUnsafe(2 * this.#buffer.length)
      }
    }
  }

  /**
   * Goes on to the segment after a seal, and makes it if nobody has. This may come too late: 1. We look, and there is none.  2. We are
   * stopped, while others make it, seal it, make the next ones and remove it.  3. We make it again, and would be alone in it. So a process
   * that has made a segment goes on in the highest one, whichever that is.
   */
  #advance(): void {
    const { number, fd } = this.#segment
    // Another directory has another log, and our socket is not in it.
    if (inodeOf(this.#directory) !== this.#inode) throw this.#gone()
    if (fstatSync(fd).nlink > 0 && this.#highest() === number)
      this.#make(number + 1, this.#replica.dump())
    this.#segment = this.#open()
    closeSync(fd)
    if (this.#segment.number !== number + 1) this.#events.skipped()
  }

  /**
   * Opens the highest segment, and checks that it is still the highest. A late process may have made the opened one again: 1. We look, and
   * are stopped.  2. Others go on, and remove the segment that we saw.  3. A process that was stopped before it made that segment makes it
   * now.  4. We open it, and would be alone in it. A segment that is still the highest was never removed.
   */
  #open(): Segment {
    for (let tries = 0; tries < TRIES_MAX; tries += 1) {
      const number = this.#highest()
      if (number === 0) {
        this.#make(1, this.#beginning())
        continue
      }
      const segment = this.#openSegment(number)
      // Another process has moved on between the look and the opening.
      if (!segment) continue
      if (this.#highest() !== number) {
        closeSync(segment.fd)
        continue
      }
      const state = this.#head(segment)
      if (!state) continue
      this.#replica = new Replica(state)
      return segment
    }
    throw new BackendError(
      'UNAVAILABLE',
      `the lock store ${this.#directory}: no segment could be opened in ${TRIES_MAX} tries`,
    )
  }

  #openSegment(number: number): Segment | undefined {
    const path = this.#path(number)
    try {
      const fd = openSync(path, constants.O_RDWR | constants.O_APPEND)
      return {
        number,
        fd,
        path,
        inode: fstatSync(fd).ino,
        headBytes: 0,
        offset: 0,
        tail: Buffer.alloc(TAIL_BYTES),
      }
    } catch (error) {
      if (codeOf(error) === 'ENOENT') return undefined
      throw error
    }
  }

  /** Returns the state that a segment starts from, or `undefined` if the segment had to be replaced. */
  #head(segment: Segment): ReplicaState | undefined {
    const bytes = readFrom(segment.fd)
    const lines: Buffer[] = []
    segment.headBytes = eachLine(bytes, (line) => lines.push(line) < 2)
    segment.offset = segment.headBytes
    bytes.copy(segment.tail, 0, Math.max(0, segment.headBytes - TAIL_BYTES))
    const header = parse(lines[0]) as Header | undefined
    const state = parse(lines[1]) as ReplicaState | undefined
    const { boot, namespace } = this.#clock.identity
    if (header && header.format !== FORMAT) {
      closeSync(segment.fd)
      if (segment.number !== this.#unused)
        throw wrongFormat(`the lock store ${this.#directory}`, header.format, FORMAT)
      this.#make(segment.number + 1, this.#beginning())
      return undefined
    }
    if (!header || !state) {
      // After a crash of the machine, the last segment may be empty or incomplete. We don't guess at any other damage.
      const crashed = header ? header.boot !== boot : bytes.every((byte) => byte === 0)
      if (!crashed) {
        throw this.#unfit(
          segment,
          'STORE_CORRUPT',
          `has a damaged ${segment.path}; once no process is using the store, remove its directory`,
        )
      }
      this.#succeed(segment, this.#clock.now(), () => this.#beginning())
      return undefined
    }
    const isUnknown = header.boot === NO_BOOT_ID || boot === NO_BOOT_ID
    const isOurBoot = isUnknown ? !this.#hasGoneBack(segment, state) : header.boot === boot
    if (header.namespace === namespace && isOurBoot) return state
    const then = this.#assertIdle(segment, header, state)
    this.#succeed(segment, then, () => {
      // Check again after the seal. Otherwise: 1. Nobody holds.  2. Somebody of the other clock joins.  3. We go on without it.
      this.#assertIdle(segment, header, state)
      return this.#readToEnd(segment, state).afterBoot(this.#clock.now(), this.#reservedOnDisk())
    })
    return undefined
  }

  /** This segment was made under another clock. Throws if a process that uses it may still live. Returns the segment's last time. */
  #assertIdle(segment: Segment, header: Header, state: ReplicaState): ClockReading {
    const { boot, namespace } = this.#clock.identity
    const last = this.#readToEnd(segment, state)
    const now = this.#clock.now()
    const isOurNamespace = header.namespace === namespace
    // Only a clock that has gone back proves another boot. A container may hide the machine's boot id behind one of its own.
    if (isOurNamespace && now.monotonicMs < last.now.monotonicMs) return last.now
    // Windows and its subsystem for Linux may see the same directory, and cannot connect to each other either.
    if (header.boot === boot || header.boot === NO_BOOT_ID || boot === NO_BOOT_ID) {
      if (last.table.placeCount === 0) return last.now
      throw this.#unfit(
        segment,
        'STORE_MISMATCH',
        'is in use under another clock (that of a container with its own time namespace, or of another system); give each its own directory',
      )
    }
    // The holders may still be alive, and only time ends their leases. If their monotonic clock is not ours, the wall clock says how much
    // has passed.
    const passedMs = Math.max(0, now.wallMs - last.now.wallMs)
    const theirs = { monotonicMs: last.now.monotonicMs + passedMs, wallMs: now.wallMs }
    if (!last.inUse(isOurNamespace ? now : theirs)) return last.now
    throw this.#unfit(
      segment,
      'STORE_MISMATCH',
      'is in use under another boot id (that of a container which has its own); give each its own directory',
    )
  }

  /** Whether our clock shows less than the last time in the segment. It is read after the segment, to which others may still write. */
  #hasGoneBack(segment: Segment, state: ReplicaState): boolean {
    const last = this.#readToEnd(segment, state)
    return last.now.monotonicMs > this.#clock.now().monotonicMs
  }

  /** Reads a segment to its end, without changing it. */
  #readToEnd(segment: Segment, state: ReplicaState): Replica {
    const replica = new Replica(state)
    eachLine(readFrom(segment.fd).subarray(segment.headBytes), (bytes) => {
      const line = decodeLine(bytes)
      if (line) replica.apply(line)
      return !replica.sealed
    })
    return replica
  }

  /**
   * Puts a new segment after one that cannot go on. The seal carries the old segment's own time, so that this time does not leap at the
   * end.
   */
  #succeed(segment: Segment, now: ClockReading, begin: () => ReplicaState): void {
    // A process that still appends to the segment, against all we know, must find out that it has ended.
    const seal = encodeLine({ instance: this.#instance, now, ops: [{ op: 'seal' }] })
    if (writeSync(segment.fd, seal) < seal.length) {
      throw this.#unfit(segment, 'STORE_FULL', 'has no room for one more line; free some space')
    }
    const state = begin()
    closeSync(segment.fd)
    this.#make(segment.number + 1, state)
  }

  #beginning(): ReplicaState {
    return new Replica().afterBoot(this.#clock.now(), this.#reservedOnDisk())
  }

  /** Makes a segment unless it exists, and removes the files that are no longer needed. */
  #make(number: number, state: ReplicaState): void {
    const temporary = join(this.#directory, `tmp.${this.#instance}.${number}`)
    const header: Header = { format: FORMAT, ...this.#clock.identity }
    const mustBeDurable = hasLingeringEntries(state)
    const fd = this.#create(temporary)
    try {
      for (const part of [header, state]) writeAll(fd, encodeText(JSON.stringify(part)))
      // If the name reached the disk first, a crash would leave an empty segment as the current one.
      if (mustBeDurable) fdatasyncSync(fd)
      this.#link(temporary, number)
      // The name must be on disk before older segments are removed.
      if (mustBeDurable) syncNewFile(this.#directory, fd)
    } finally {
      closeSync(fd)
      remove(temporary)
    }
    // The segment before the highest stays. As long as it is there, the one after it is there, too.
    const numbers = numbersIn(this.#directory, 'log.').sort((a, b) => a - b)
    for (const lower of numbers.slice(0, -2)) remove(this.#path(lower))
    this.#sweep()
  }

  /** Publishes a temporary file as a segment, unless another process has created that segment. */
  #link(temporary: string, number: number): void {
    try {
      linkSync(temporary, this.#path(number))
    } catch (error) {
      // A process that wins the race sweeps next. If its clock is ahead, it removes our file as stale.
      const isSwept = codeOf(error) === 'ENOENT' && this.#highest() >= number
      if (codeOf(error) !== 'EEXIST' && !isSwept) throw error
    }
  }

  /** Removes segments that were never finished, because their makers have died. */
  #sweep(): void {
    for (const name of readdirSync(this.#directory).filter((each) =>
      /^tmp\.[\w-]{22}\.\d+$/.test(each),
    )) {
      const path = join(this.#directory, name)
      const madeAt = statSync(path, { throwIfNoEntry: false })?.mtimeMs ?? Infinity
      if (this.#clock.now().wallMs - madeAt > LITTER_AGE_MS) remove(path)
    }
  }

  #create(path: string): number {
    remove(path)
    const fd = openSync(
      path,
      constants.O_RDWR | constants.O_CREAT | constants.O_EXCL,
      this.#modes.file,
    )
    // The umask restricts the mode that open sets, but a group that shares a store must be able to write to it.
    fchmodSync(fd, this.#modes.file)
    return fd
  }

  #highest(): number {
    return Math.max(0, ...numbersIn(this.#directory, 'log.'))
  }

  #reservedOnDisk(): number {
    return Math.max(0, ...numbersIn(this.#directory, 'fence.'))
  }

  #path(number: number): string {
    return join(this.#directory, `log.${number}`)
  }

  /**
   * A store whose directory was removed or moved away excludes nobody, because new processes make another one. This check costs as much as
   * a line, so it is skipped if the last one was a moment ago. A process that is granted something in between loses it at its next request.
   */
  #assertLinked(): void {
    const { path, inode } = this.#segment
    const { monotonicMs } = this.#clock.now()
    if (monotonicMs - this.#pathCheckedAt < PATH_CHECK_MS) return
    this.#pathCheckedAt = monotonicMs
    // A segment that others have just replaced is gone as well, but it has a seal.
    if (inodeOf(path) !== inode && !this.#sealedMeanwhile()) throw this.#gone()
  }

  #sealedMeanwhile(): boolean {
    const before = this.#segment
    this.#read()
    return this.#segment !== before
  }

  #gone(): BackendError {
    const text = `the lock store ${this.#directory} was removed or moved while it was in use; find out by whom`
    return new BackendError('STORE_NOT_FOUND', text)
  }

  #unfit(segment: Segment, code: BackendErrorCode, text: string): BackendError {
    closeSync(segment.fd)
    return new BackendError(code, `the lock store ${this.#directory} ${text}`)
  }
}

/**
 * Seals the newest segment, whatever its format is. Each version understands a seal, and the format in a header.
 *
 * @returns its number
 */
export function sealNewest(directory: string, instance: string, wallMs: number): number {
  const number = Math.max(0, ...numbersIn(directory, 'log.'))
  const fd = openSync(join(directory, `log.${number}`), constants.O_WRONLY | constants.O_APPEND)
  try {
    // Its monotonic clock may not be ours.
    writeAll(fd, encodeLine({ instance, now: { monotonicMs: 0, wallMs }, ops: [{ op: 'seal' }] }))
  } finally {
    closeSync(fd)
  }
  return number
}

function isLingeringLeave(op: LogVerb): boolean {
  return op.op === 'release' && op.retainMs > 0
}

function hasLingeringEntries({ table }: ReplicaState): boolean {
  return table.queues.some(({ places }) => places.some(({ retained }) => retained))
}

function numbersIn(directory: string, prefix: string): number[] {
  return readdirSync(directory)
    .filter((name) => name.startsWith(prefix) && /^\d{1,16}$/.test(name.slice(prefix.length)))
    .map((name) => Number(name.slice(prefix.length)))
}

function inodeOf(path: string): number | undefined {
  return statSync(path, { throwIfNoEntry: false })?.ino
}

function parse(line: Buffer | undefined): unknown {
  const json = line && decodeText(line)
  return json === undefined ? undefined : JSON.parse(json)
}

/** Reads the whole file, and does not use the descriptor's own position. */
function readFrom(fd: number): Buffer {
  let bytes = Buffer.alloc(fstatSync(fd).size)
  for (;;) {
    const length = readSync(fd, bytes, 0, bytes.length, 0)
    const size = fstatSync(fd).size
    if (size <= bytes.length) return bytes.subarray(0, length)
    bytes = Buffer.alloc(2 * size)
  }
}

function writeAll(fd: number, bytes: Buffer): void {
  for (let written = 0; written < bytes.length;) written += writeSync(fd, bytes, written)
}

/** If this fails, for example because a virus scanner of Windows reads the file, the process that makes the next segment tries again. */
function remove(path: string): void {
  try {
    unlinkSync(path)
  } catch {
    // Nobody reads a file that was left over.
  }
}
