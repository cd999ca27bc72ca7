/**
 * A worker process of `npm run compare`. It acquires the lock once, and then checks it and writes
 * in a loop. It never releases, because its slow write may still be in progress.
 */

import { flushCompileCache } from 'node:module'
import { connect } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { hostNow } from '../../test/harness/clocks/host-clock.ts'
import { serve } from '../../test/harness/processes/serve.ts'
import { SETUP_ENV } from '../../test/harness/processes/worker-process.ts'
import type { Held, Location } from '../peers/shared/faults.ts'
import { LOCKS } from './locks.ts'
import type { Report } from './resource.ts'

export interface Setup extends Location {
  readonly lock: string
  /** Where the resource receives this worker's reports. No fault affects that connection. */
  readonly resourcePort: number
}

/** The time from a check until its write is sent. */
const WRITE_MS = 40
/** The time from a write until the next check. */
const REST_MS = 10
const BACKOFF_MS = 100

const setup = JSON.parse(process.env[SETUP_ENV]!) as Setup
const resource = connect(setup.resourcePort, '127.0.0.1').setNoDelay(true)
const acquire = await LOCKS[setup.lock]!.adapter(setup)
let isPauseRequested = false
/** Completes the write that began with the first check that passed. */
let finishSlowWrite: (() => Promise<void>) | undefined

function send(report: Report): void {
  resource.write(`${JSON.stringify(report)}\n`)
}

async function retry<T>(attempt: () => Promise<T>): Promise<T> {
  for (;;) {
    try {
      return await attempt()
    } catch (error) {
      // The lock is busy or the server is down. If that lasts, the round fails with this error.
      send({ kind: 'error', message: String(error) })
      await sleep(BACKOFF_MS)
    }
  }
}

async function check(held: Held): Promise<boolean> {
  try {
    return await held.check()
  } catch {
    // The lock is lost or the server is down. After an outage, the next check can pass again.
    return false
  }
}

async function write(held: Held, checkStartedAt: number, isSlow: boolean): Promise<void> {
  const sentAt = hostNow()
  send({ kind: 'write', checkStartedAt, sentAt, isSlow, fence: await held.fence?.() })
}

async function work(): Promise<never> {
  const held = await retry(acquire)
  send({ kind: 'grant', at: hostNow() })
  for (;;) {
    if (isPauseRequested) {
      isPauseRequested = false
      // The process stops itself, so that the next check is always the first thing that it resumes.
      process.kill(process.pid, 'SIGSTOP')
    }
    const startedAt = hostNow()
    const hasPassed = await check(held)
    send({ kind: 'check', startedAt, hasPassed })
    if (hasPassed) finishSlowWrite ??= () => write(held, startedAt, true)
    await sleep(WRITE_MS)
    if (hasPassed) await write(held, startedAt, false)
    await sleep(REST_MS)
  }
}

const commands: Readonly<Record<string, () => unknown>> = {
  /** Sets up connections and schemas, and advances the fencing token, as earlier use would. */
  async warmUp() {
    await retry(async () => (await acquire()).release())
    // The worker is killed at the end, so it would not save the cache on exit.
    flushCompileCache()
  },
  work,
  pause: () => void (isPauseRequested = true),
  finishSlowWrite: () => finishSlowWrite?.(),
}

serve(
  (command) => commands[command]!(),
  () => false,
)
