/** `holdfast lead NAME -- command…`: runs a command whenever this process is the leader. */
import { setTimeout as sleep } from 'node:timers/promises'
import { clean } from '../../util/format.ts'
import { codeOf } from '../../util/error-info.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import type { CliCommand } from '../args.ts'
import { COMMON, SECONDS, define } from '../args.ts'
import { adviseServer, leave } from '../open-client.ts'
import type { Ending } from '../exit.ts'
import { EXIT, exitCodeOf } from '../exit.ts'
import { runUnderLock } from '../supervisor/run-command.ts'
import { ENVIRONMENT, HOLD, taskOf } from '../supervisor/task.ts'
import { mention, say } from '../output.ts'

/** A command that fails at once is not started more often than this. */
const AGAIN_MS = 5000

export const lead: CliCommand = define({
  takes: 'NAME',
  summary: 'run a command on one leader',
  about: [
    'Run the command while this process is the leader of the election NAME. All candidates on the same server have one leader. Without --url or HOLDFAST_URL, each machine has its own.',
    'If the leadership is lost, holdfast ends the command before anybody else can lead. When the command has ended, holdfast stands for election again.',
    ENVIRONMENT,
    SECONDS,
  ],
  options: { ...HOLD, ...COMMON },
  runs: true,
  examples: [
    {
      text: 'one scheduler among all pods',
      line: 'holdfast lead scheduler --url redis://my-redis -- ./scheduler.sh',
    },
  ],
  async start(given) {
    const { url } = given.values
    adviseServer(url, true)
    const task = await taskOf(url, given)
    const { locks, signals } = task
    const election = locks.election(task.name)
    try {
      for (;;) {
        const since = realRuntime.monotonicMs()
        const campaign = runUnderLock(task, () =>
          election.acquire({ wait: Infinity, signal: signals.interruption }),
        )
        const ending = await campaign.catch((error: unknown): Ending => {
          const code = exitCodeOf(error)
          const isEvicted = codeOf(error) === 'FORCE_RELEASED'
          // Elections exist because leaders lose their lease. Another campaign does not help against other errors.
          if (signals.endedBy || !(isEvicted || code === EXIT.lost || code === EXIT.unavailable))
            throw error
          const removed = `an operator has removed this candidate from "${clean(task.name)}"; it stands again, at the back of the queue`
          say(isEvicted ? removed : (error as Error).message)
          return { code }
        })
        if (signals.endedBy) return ending
        mention(
          `"${clean(task.name)}": the term ended (${'code' in ending ? ending.code : ending.signal})`,
        )
        signals.wait()
        const pauseMs = AGAIN_MS - (realRuntime.monotonicMs() - since)
        await sleep(Math.max(0, pauseMs), undefined, { signal: signals.interruption }).catch(
          () => {},
        )
        if (signals.endedBy) return { signal: signals.endedBy }
      }
    } finally {
      await leave(locks, signals)
    }
  },
})
