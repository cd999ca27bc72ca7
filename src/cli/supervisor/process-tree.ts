/**
 * Finds and ends all processes that a command has started.
 *
 * A process belongs to the tree when
 * - it is the command, or a process of the tree has started it (once seen, it stays in the tree), or
 * - it is in a session or process group that a process of the tree leads, even if its parent has ended, or
 * - it has the descriptor that the command was started with. This finds daemons, which start their own session. It also finds the
 *   command if nobody was told its pid.
 *
 * We miss a process that loses its parent, leaves the session and closes the descriptor before anybody looked. We find a process of another
 * user (`sudo`) but cannot end it. So we wait until it is gone.
 *
 * We wait for the guardians of nested runs but never signal them: each ends its own tree first, and then itself.
 */
import type { Process } from './processes.ts'
import { inherits, isGuardian, nameless, processOf, processes, send } from './processes.ts'

/** Identifies a process. A later process with the same pid has another start time. */
export interface Started {
  readonly pid: number
  readonly startedAt: number
}

/** The longest pause between two checks whether a process is gone: while others wait for its end, and while it still works. */
const [SOON_MS, LATER_MS] = [50, 200]

export class Tree {
  readonly #wrapper: number
  /** Every process that was ever seen in the tree, by pid, with its start time. */
  readonly #known = new Map<number, number>()
  /** Our own session. At a terminal, the command stays in it. */
  readonly #session = processOf(process.pid)?.session
  #command = 0
  #killing: Promise<void> | undefined

  /** @param wrapper the pid of the process that starts the command */
  constructor(wrapper: number) {
    this.#wrapper = wrapper
  }

  /** Adds the command, which was just started. */
  plant(child: Started): void {
    this.#command = child.pid
    this.#known.set(child.pid, child.startedAt)
  }

  /** Whether any process of the tree still runs. */
  get alive(): boolean {
    return this.#find().length > 0
  }

  /** The processes that keep the lock after the command has ended. Daemons do not keep it. */
  get left(): readonly Process[] {
    return this.#find().filter((each) => this.#keepsLock(each))
  }

  /** Resolves when the last process has let go of the lock. */
  async outlived(): Promise<void> {
    // A process may be about to become a daemon, so `#keepsLock` is asked again and again.
    for (let { left } = this; left.length > 0; { left } = this)
      await gone(left, LATER_MS, (each) => this.#keepsLock(each))
  }

  /**
   * A daemon does not keep the lock. As with flock(1), a daemon has closed the descriptor. It must also have left the session, because
   * Python, Node and Java close the descriptors of every program that they start.
   */
  #keepsLock({ pid, session }: Process): boolean {
    return session === this.#command || session === this.#session || inherits(pid, this.#wrapper)
  }

  /**
   * Sends a signal to each process of the tree. It may miss a process that is being forked at this moment. `kill` avoids that by stopping
   * all processes first, but here a shell that watches its jobs would notice.
   */
  signal(signal: NodeJS.Signals): void {
    for (const { pid } of this.#find()) if (!isGuardian(pid)) send(pid, signal)
  }

  /** Kills the tree. Resolves only when every process is gone. Only one kill runs at a time. */
  kill(): Promise<void> {
    return (this.#killing ??= this.#kill().finally(() => (this.#killing = undefined)))
  }

  async #kill(): Promise<void> {
    for (let all = this.#freeze(); all.length > 0; all = this.#freeze()) {
      for (const { pid } of all) if (!isGuardian(pid)) send(pid, 'SIGKILL')
      await gone(all, SOON_MS)
    }
  }

  /** Stops all processes before they are killed. Otherwise the rest would start new ones, and we could no longer find orphans. */
  #freeze(): readonly Process[] {
    const frozen = new Set<number>()
    for (;;) {
      const all = this.#find()
      const fresh = all.filter(({ pid }) => !frozen.has(pid))
      if (fresh.length === 0) return all
      for (const { pid } of fresh) {
        frozen.add(pid)
        if (!isGuardian(pid)) send(pid, 'SIGSTOP')
      }
    }
  }

  #find(): readonly Process[] {
    const listed = processes()
    // Without a list, we only find the command, and what is in its group.
    if (listed.length === 0)
      return [...this.#known.keys()].flatMap((pid) => nameless(-pid) ?? nameless(pid) ?? [])
    const all = listed.filter(({ pid }) => pid !== process.pid && pid !== this.#wrapper)
    for (const { pid, startedAt } of all) {
      // Another process has this pid now. The kernel reuses a pid only when no session or group still has that number.
      if (this.#known.has(pid) && this.#known.get(pid) !== startedAt) this.#known.delete(pid)
      if (inherits(pid, this.#wrapper)) this.#known.set(pid, startedAt)
    }
    for (let before = -1; before !== this.#known.size;) {
      before = this.#known.size
      for (const { pid, startedAt, parent, session, group } of all)
        if ([parent, session, group].some((each) => this.#known.has(each)))
          this.#known.set(pid, startedAt)
    }
    return all.filter(({ pid }) => this.#known.has(pid))
  }
}

/** Waits until these processes are gone. @param counts whether to wait for a process that still runs */
async function gone(
  these: readonly Process[],
  longestMs: number,
  counts: (process: Process) => boolean = () => true,
): Promise<void> {
  for (
    let pauseMs = 1, left = these;
    left.length > 0;
    pauseMs = Math.min(pauseMs * 1.5, longestMs)
  ) {
    await new Promise((resolve) => setTimeout(resolve, pauseMs))
    left = left.filter((each) => {
      const now = processOf(each.pid)
      return now?.startedAt === each.startedAt && counts(now)
    })
  }
}
