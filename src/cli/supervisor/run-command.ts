/** Runs a command under a lease. If the lease is lost, the command is gone before anyone else can hold the lock. */
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { setTimeout as sleep } from 'node:timers/promises'
import type { HoldfastEvents } from '../../core/events.ts'
import type { LeaseHandle, Lease } from '../../core/lease.ts'
import { clean, seconds, stopwatch } from '../../util/format.ts'
import { codeOf, messageOf } from '../../util/error-info.ts'
import { machineMs } from '../../runtime/runtime.ts'
import type { Ending } from '../exit.ts'
import { EXIT, ExitError } from '../exit.ts'
import type { Event } from '../output.ts'
import { mention, say } from '../output.ts'
import { tellOfWait } from '../wait-progress.ts'
import { Child } from './child.ts'
import type { Deadline } from './kill-timer.ts'
import { Countdown, clocksOf } from './kill-timer.ts'
import { Guard } from './watchdog-client.ts'
import { stopSelf } from './signals.ts'
import { watchStandstill } from './pause-detector.ts'
import type { Task } from './task.ts'

/** Pause between two checks whether a command that was asked to end still has running processes. */
const LOOK_MS = 20
/** Most processes that a command leaves running end sooner. Then nothing is printed. */
const LEFT_SILENT_MS = 2000

/**
 * Waits in a queue, runs the command when it holds, and releases.
 *
 * @returns how the command ended, or the signal that ended the wait
 * @throws ExitError 69: the lease was lost before the start;  79: it was lost later, and the command was ended;  126, 127: the command could
 *   not be started. And the errors of `acquire`
 */
export async function runUnderLock(task: Task, acquire: () => Promise<Lease>): Promise<Ending> {
  const { name, backend, signals, quiet } = task
  const stopTelling = quiet ? () => {} : tellOfWait()
  const settled = watchStandstill()
  const guard = new Guard(backend)
  let lease: LeaseHandle | undefined
  try {
    lease = (await acquire().finally(stopTelling)) as LeaseHandle
    const { fencingToken, mode, waitedMs, remainingMs } = lease
    const event = {
      type: 'lock.acquired',
      name,
      fencingToken: String(fencingToken),
      mode,
      waitedMs,
      ttlMs: remainingMs,
    }
    mention(
      `acquired "${clean(name)}" after ${seconds(waitedMs)}, fence ${fencingToken}, wrapper pid ${process.pid}`,
      event,
    )
    await settled()
    return await hold(task, lease, guard)
  } catch (error) {
    if (signals.interruption.aborted && error === signals.interruption.reason)
      return { signal: error as NodeJS.Signals }
    if (codeOf(error) !== 'LEASE_LOST') throw error
    throw new ExitError(
      EXIT.unavailable,
      `"${clean(name)}" was lost before the command was started`,
    )
  } finally {
    if (lease) await signals.unlessHurried(lease.release())
    guard.tell({ isDone: true })
  }
}

async function hold(task: Task, lease: LeaseHandle, guard: Guard): Promise<Ending> {
  const { name, signal, signals, ttlMs } = task
  const about = { name, fencingToken: String(lease.fencingToken) }
  if (task.everyMs !== undefined) lease.entry.beginJob()
  let isAsked = false
  /** Why the last renewal failed. */
  let doubt = ''
  const ask = (why: string, event: Event): void => {
    isAsked = true
    say(`${why}; the command is asked to end (${signal})`, { ...about, ...event })
    child.tree.signal(signal)
  }
  const countdown = new Countdown(clocksOf(task.backend.kind), {
    ask(killInMs) {
      // So the guardian does not ask, too.
      const killAt = machineMs() + killInMs
      guard.tell({ askAt: killAt, killAt })
      const why = `"${clean(name)}" was not renewed in time${doubt}, and its lease ends in ${seconds(killInMs)}`
      ask(why, { type: 'lock.at_risk', killInMs })
    },
    kill: () => void child.tree.kill(),
  })
  const deadline = (): Deadline => {
    const killAt = machineMs() + lease.remainingMs
    return { askAt: killAt - graceMs, killAt }
  }
  // A command needs a longer lease than a function: it must have time to end before the lease expires.
  if (lease.remainingMs < (7 / 12) * ttlMs) await lease.renew()
  /** The time between asking the command to end and killing it. A server may give less than the ttl. */
  const graceMs = Math.min(ttlMs / 4, lease.remainingMs / 3)
  await guard.start({ ...deadline(), signal })
  lease.assertHeld()
  signals.interruption.throwIfAborted()
  countdown.set(deadline())
  // This starts a process of its own. If Ctrl-Z stopped that process before it runs, we would wait for it forever. So it starts before the
  // command, which may stop itself at once.
  signals.forwardTo((received, isShared) => {
    if (received === 'SIGTSTP') {
      // Nobody renews the lease meanwhile, so the guardian ends the command at the deadline.
      say(
        `stopping; "${clean(name)}" is held for ${stopwatch(lease.remainingMs)} more, then the command is ended`,
      )
      child.forward(received, isShared)
      return stopSelf()
    }
    // If we were continued too late, the command must not continue: the lock no longer protects it.
    countdown.look()
    if (received !== 'SIGCONT' || !countdown.over) child.forward(received, isShared)
  })
  const child = new Child(task, lease, guard.lifeline, (self) => guard.tell({ child: self }))
  countdown.run()

  const doubted = (message: unknown): void => {
    const event = message as HoldfastEvents['holdfast:suspended']
    if (event.fencingToken === lease.fencingToken && event.name === name)
      doubt = ` (${clean(messageOf(event.error))})`
  }
  const renewed = (message: unknown): void => {
    const event = message as HoldfastEvents['holdfast:renew']
    if (event.fencingToken !== lease.fencingToken || event.name !== name) return
    doubt = ''
    mention(`renewed "${clean(name)}"`, {
      type: 'lock.renewed',
      ...about,
      ttlMs: event.remainingMs,
    })
    // A renewal that came too late changes nothing: the command may have stopped halfway, so it must not look successful. Otherwise:
    // 1. we are stopped;  2. the guardian asks the command to end;  3. we go on, and renew;  4. it exits with 0, half done.
    if (countdown.over) return
    countdown.set(deadline())
    guard.tell(deadline())
  }
  subscribe('holdfast:suspended', doubted)
  subscribe('holdfast:renew', renewed)
  const unlisten = [
    () => unsubscribe('holdfast:suspended', doubted),
    () => unsubscribe('holdfast:renew', renewed),
    lease.on('lost', () => {
      countdown.set({ askAt: 0, killAt: 0 })
      countdown.run()
    }),
    lease.on('release-requested', (by = 'somebody') =>
      ask(`${by} asks for "${clean(name)}"`, { type: 'lock.asked', by }),
    ),
  ]

  try {
    const ending = await child.ended
    const sent = (): NodeJS.Signals | undefined => signals.endedBy ?? (isAsked ? signal : undefined)
    const before = sent()
    if (!task.untilExit && !countdown.over) {
      if (before) child.endOtherGroups(before)
      await outlived(child, name)
    }
    if (countdown.over) {
      // The countdown kills what does not end by itself. Processes that the command left running get the same time as the command.
      await signals.unlessHurried(ended(child))
      await child.tree.kill()
      throw new ExitError(
        EXIT.lost,
        `${lossText(lease) ?? `the lease on "${clean(name)}" was not renewed in time`}; the command was ended`,
      )
    }
    countdown.stop()
    // A signal that came after the end of the command has ended the processes that it left at work.
    const isDone = 'code' in ending && ending.code === 0 && sent() === before
    if (isDone && task.everyMs !== undefined) lease.entry.succeed(task.everyMs)
    else if (task.everyMs !== undefined) {
      const how = 'code' in ending ? `exit code ${ending.code}` : ending.signal
      say(`"${clean(name)}" is not done (${how}), so the next call runs it again`, {
        type: 'job.failed',
        ...about,
        ...ending,
      })
    }
    const outcome = await signals.unlessHurried(lease.release())
    // Sometimes only the reply to the release tells us.
    if (lossText(lease) !== undefined)
      throw new ExitError(EXIT.lost, `"${clean(name)}" was lost before the command ended`)
    const event = { type: 'lock.released', ...about, outcome }
    const unless = 'if the server stays away, it is free when its lease expires'
    if (outcome && outcome !== 'released')
      say(`"${clean(name)}" is not released yet; ${unless}`, event)
    else if (outcome) mention(`released "${clean(name)}"`, event)
    return ending
  } finally {
    for (const end of unlisten) end()
    countdown.stop()
  }
}

/** Waits for the processes that the command left running. As with flock(1), they keep the lock. If it is lost, they are ended. */
async function outlived({ tree }: Child, name: string): Promise<void> {
  const timer = setTimeout(() => {
    const [first, ...others] = tree.left
    if (!first) return
    const what = `${clean(first.name)} (pid ${first.pid})${others.length > 0 ? ` and ${others.length} more` : ''}`
    say(
      `the command has ended, but left ${what} running. "${clean(name)}" is held until that ends, too. ` +
        'Ctrl-C ends it; --until-exit does not wait for it',
    )
  }, LEFT_SILENT_MS)
  await tree.outlived()
  clearTimeout(timer)
}

async function ended({ tree }: Child): Promise<void> {
  while (tree.alive) await sleep(LOOK_MS)
}

/** Why the lease was lost; `undefined`: it was not. */
function lossText({ loss }: LeaseHandle): string | undefined {
  return loss && clean(loss.message).replace(/\.$/, '')
}
