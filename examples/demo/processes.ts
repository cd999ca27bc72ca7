/** Starts the processes of the demo, and gives them their cues. */
import { fork } from 'node:child_process'
import { once } from 'node:events'
import type { Duration } from 'holdfast'
import type { Name } from './timeline.ts'

export interface Settings {
  readonly name: Name
  readonly amount: number
  readonly prefix: string
  readonly databasePath: string
  readonly startedAt: number
  readonly ttl?: Duration
  readonly isUnlocked?: boolean
  readonly isStalling?: boolean
}

/** What a process has observed. Each of its messages adds some of these fields. */
export interface Report {
  readonly isQueued?: boolean
  readonly balance?: number
  readonly readAt?: number
  readonly rejection?: string
}

export interface Deposit {
  /** Lets the process write, and waits for its exit. */
  finish(): Promise<Report>
  kill(): Promise<unknown>
}

const deposits: Deposit[] = []

/** Starts deposit.ts, and resolves once it has read the balance or joined the lock's queue. */
export async function startDeposit(settings: Settings): Promise<Deposit> {
  const child = fork(new URL('deposit.ts', import.meta.url), [JSON.stringify(settings)], {
    stdio: ['pipe', 'inherit', 'inherit', 'ipc'],
  })
  const report: Report = {}
  child.on('message', (message) => Object.assign(report, message))
  const closed = once(child, 'close')
  const succeeded = closed.then(([code, signal]) => {
    if (code !== 0) throw new Error(`${settings.name}'s process exited with ${code ?? signal}`)
    return report
  })
  const deposit: Deposit = {
    finish() {
      child.stdin?.end()
      return succeeded
    },
    kill() {
      child.kill('SIGKILL')
      return closed
    },
  }
  deposits.push(deposit)
  await Promise.race([once(child, 'message'), succeeded])
  return deposit
}

export async function killAll(): Promise<void> {
  await Promise.all(deposits.map((deposit) => deposit.kill()))
}
