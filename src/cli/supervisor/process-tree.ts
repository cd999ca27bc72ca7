/**
 * Tracks, signals and kills a command and all of its descendants.
 *
 * A process belongs to the tree if any of these is true:
 * - It is the command, or its parent is in the tree. Once seen, it remains a member.
 * - Its session or process group is led by a member, even if its parent has exited.
 * - It has the marker descriptor that the command inherited. This finds daemons in new sessions,
 *   and the command itself if the supervisor died before reporting its pid.
 *
 * A process escapes if it is orphaned, leaves the session and closes the marker before any scan
 * sees it. Processes of another user (`sudo`) cannot be killed, so the tree waits for them to exit.
 *
 * Watchdogs of nested runs are awaited but never signalled: each kills its own tree and then exits.
 */

import {
  getProcessInfo,
  hasDescendantMarkerFd,
  isWatchdog,
  listProcesses,
  probePid,
  type ProcessInfo,
  trySignal,
  UNKNOWN_START_TIME,
} from './processes.ts'

/** Identifies a process. The start time guards against pid reuse. */
export interface ProcessIdentity {
  readonly pid: number
  readonly startedAt: number
}

/** The maximum polling interval while waiting for killed processes to disappear. */
const MAX_KILL_POLL_MS = 50
/** The maximum polling interval while waiting for descendants that are still working. */
const MAX_WAIT_POLL_MS = 200
/**
 * The number of polls after which all processes are listed again. On Windows, a poll only shows
 * that a pid exists, so it would wait for an unrelated process that has reused the pid.
 */
const MAX_POLL_COUNT = 50

export class ProcessTree {
  readonly #supervisorPid: number
  /** The start time of every process that has been seen in the tree, by pid. */
  readonly #startTimeByPid = new Map<number, number>()
  /** The session of this process. In a terminal, the command shares it. */
  readonly #ownSessionId = getProcessInfo(process.pid)?.sessionId
  #rootPid = 0
  #killInFlight: Promise<void> | undefined

  constructor(supervisorPid: number) {
    this.#supervisorPid = supervisorPid
  }

  /** Registers the spawned command as the root of the tree. */
  addRoot(child: ProcessIdentity): void {
    this.#rootPid = child.pid
    this.#startTimeByPid.set(child.pid, child.startedAt)
  }

  /** Whether any process in the tree is still running. */
  get isAlive(): boolean {
    return this.#refreshMembers().length > 0
  }

  /** The running processes that keep the lock held after the command exits. Excludes daemons. */
  get liveNonDaemons(): readonly ProcessInfo[] {
    return this.#refreshMembers().filter((each) => this.#isNonDaemon(each))
  }

  /** Resolves when only daemons are left in the tree. */
  async waitForNonDaemons(): Promise<void> {
    // A process may daemonize at any time, so `#isNonDaemon` is re-evaluated on every poll.
    for (let { liveNonDaemons } = this; liveNonDaemons.length > 0; { liveNonDaemons } = this)
      await waitForExit(liveNonDaemons, MAX_WAIT_POLL_MS, (each) => this.#isNonDaemon(each))
  }

  /**
   * Whether a descendant keeps the lock held, which is true unless it is a daemon. A daemon has
   * closed the descriptor that all descendants inherit (`DESCENDANT_MARKER_FD`), as with flock(1).
   * It must also have left the command's session, because Python, Node and Java close descriptors
   * in every child that they spawn.
   */
  #isNonDaemon({ pid, sessionId }: ProcessInfo): boolean {
    return (
      sessionId === this.#rootPid ||
      sessionId === this.#ownSessionId ||
      hasDescendantMarkerFd(pid, this.#supervisorPid)
    )
  }

  /**
   * Sends a signal to every process in the tree. May miss a process that is being forked. `kill`
   * closes that race by sending STOP to all processes first. This method does not, because a shell
   * with job control would see its jobs as suspended.
   */
  sendSignal(signal: NodeJS.Signals): void {
    for (const { pid } of this.#refreshMembers()) if (!isWatchdog(pid)) trySignal(pid, signal)
  }

  /** Kills the tree, and resolves when every process is gone. Concurrent calls share one run. */
  kill(): Promise<void> {
    return (this.#killInFlight ??= this.#kill().finally(() => (this.#killInFlight = undefined)))
  }

  async #kill(): Promise<void> {
    for (
      let processes = this.#sendSigstopToAll();
      processes.length > 0;
      processes = this.#sendSigstopToAll()
    ) {
      for (const { pid } of processes) if (!isWatchdog(pid)) trySignal(pid, 'SIGKILL')
      await waitForExit(processes, MAX_KILL_POLL_MS)
    }
  }

  /**
   * Sends STOP to the whole tree before it is killed. Survivors could otherwise fork children that
   * are orphaned before the next scan.
   */
  #sendSigstopToAll(): readonly ProcessInfo[] {
    const stoppedPids = new Set<number>()
    for (;;) {
      const processes = this.#refreshMembers()
      const unstopped = processes.filter(({ pid }) => !stoppedPids.has(pid))
      if (unstopped.length === 0) return processes
      for (const { pid } of unstopped) {
        stoppedPids.add(pid)
        if (!isWatchdog(pid)) trySignal(pid, 'SIGSTOP')
      }
    }
  }

  #refreshMembers(): readonly ProcessInfo[] {
    const allProcesses = listProcesses()
    // Without a process list, only the command and its process group can be found.
    if (allProcesses.length === 0)
      return [...this.#startTimeByPid.keys()].flatMap(
        (pid) => probePid(-pid) ?? probePid(pid) ?? [],
      )
    const processes = allProcesses.filter(
      ({ pid }) => pid !== process.pid && pid !== this.#supervisorPid,
    )
    for (const { pid, parentPid, startedAt } of processes) {
      // On Windows, the command's start time is unknown until it is first listed.
      const knownStartTime = this.#startTimeByPid.get(pid)
      if (knownStartTime === UNKNOWN_START_TIME && parentPid === this.#supervisorPid)
        this.#startTimeByPid.set(pid, startedAt)
      // Forget a tracked pid whose start time has changed: an unrelated process has reused it. Pids
      // of exited members stay tracked, because the kernel does not reuse a pid while it is the id
      // of a live session or process group.
      else if (!mayHaveStartedAt(startedAt, knownStartTime)) this.#startTimeByPid.delete(pid)
      if (hasDescendantMarkerFd(pid, this.#supervisorPid)) this.#startTimeByPid.set(pid, startedAt)
    }
    for (let previousSize = -1; previousSize !== this.#startTimeByPid.size;) {
      previousSize = this.#startTimeByPid.size
      for (const { pid, startedAt, parentPid, sessionId, processGroupId } of processes)
        if ([parentPid, sessionId, processGroupId].some((each) => this.#startTimeByPid.has(each)))
          this.#startTimeByPid.set(pid, startedAt)
    }
    return processes.filter(({ pid }) => this.#startTimeByPid.has(pid))
  }
}

/** Whether a process with the `observed` start time may be the one that started at `known`. */
function mayHaveStartedAt(observed: number, known: number | undefined): boolean {
  return observed === known || observed === UNKNOWN_START_TIME
}

/**
 * Polls with exponential backoff until the given processes have exited, or `MAX_POLL_COUNT` times.
 *
 * @param shouldWaitFor - Returns false for a running process that no longer needs to be awaited.
 */
async function waitForExit(
  targets: readonly ProcessInfo[],
  maxDelayMs: number,
  shouldWaitFor: (process: ProcessInfo) => boolean = () => true,
): Promise<void> {
  let remaining = targets
  for (let poll = 0; remaining.length > 0 && poll < MAX_POLL_COUNT; poll += 1) {
    await new Promise((resolve) => setTimeout(resolve, Math.min(1.5 ** poll, maxDelayMs)))
    remaining = remaining.filter((each) => {
      const current = getProcessInfo(each.pid)
      return (
        current && mayHaveStartedAt(current.startedAt, each.startedAt) && shouldWaitFor(current)
      )
    })
  }
}
