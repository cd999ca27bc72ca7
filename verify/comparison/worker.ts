/**
 * A worker process of `npm run compare`. It checks with the library before each write whether the
 * lock is lost, and records its observations. After a loss or an error, it acquires again.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { EventData } from '../../harness/history/history.ts'
import { FileRecorder } from '../../harness/history/history.ts'
import { hostNow } from '../../harness/clocks/host-clock.ts'
import { SETUP_ENV } from '../../harness/processes/worker-process.ts'
import { serve } from '../../harness/processes/serve.ts'
import { EXCLUSIVE } from '../fault-injection/lease-recorder.ts'
import type { Held, Location } from './locks.ts'
import { LOCKS, NAME } from './locks.ts'

export interface Setup extends Location {
  readonly process: string
  readonly lock: string
  readonly history: string
}

const [WRITES_EVERY_MS, BACKOFF_MS] = [50, 100]
/** A placeholder for the lease's lifetime, which not all libraries expose. */
const UNKNOWN_MS = 1e9

const setup = JSON.parse(process.env[SETUP_ENV]!) as Setup
const recorder = new FileRecorder(setup.history, hostNow)
const record = (event: EventData): void => recorder.record(setup.process, event)
const take = LOCKS[setup.lock]!.open(setup)
let tried: Held
let isOver = false
let writes = 0

async function work(count: number): Promise<void> {
  const hold = `${setup.process}${count}`
  record({ kind: 'invoked', hold, name: NAME, waits: true })
  const held = await take()
  record({
    kind: 'granted',
    hold,
    name: NAME,
    fencingToken: 0,
    until: hostNow() + UNKNOWN_MS,
    ...EXCLUSIVE,
  })
  while (!isOver && !held.isLost()) {
    const version = (writes += 1)
    record({
      kind: 'access',
      hold,
      register: NAME,
      op: 'write',
      fencingToken: 0,
      mode: 'exclusive',
      accepted: true,
      version,
    })
    await sleep(WRITES_EVERY_MS)
  }
  record(
    isOver ? { kind: 'released', hold } : { kind: 'lost', hold, by: 'check', reason: 'notified' },
  )
  await held.release()
}

const commands: Readonly<Record<string, () => unknown>> = {
  /** Acquires the lock without working, to set up connections and schemas. */
  async take() {
    tried = await take()
  },
  release: () => tried.release(),
  async work() {
    for (let count = 1; !isOver; count += 1) {
      // The lock is busy or the server is down. Record the reason and retry.
      await work(count).catch((error: unknown) =>
        record({ kind: 'acquire-failed', hold: `${setup.process}${count}`, code: String(error) }),
      )
      await sleep(BACKOFF_MS)
    }
  },
  writes: () => writes,
  finish: () => void (isOver = true),
}

serve(
  (command) => commands[command]!(),
  () => false,
)
