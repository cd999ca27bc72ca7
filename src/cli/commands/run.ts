/** `holdfast run NAME -- command…`: holds a lock while a command runs. */
import { heldAround } from '../../observability/deadlock-detector.ts'
import { clean, seconds } from '../../util/format.ts'
import { isDone } from '../../core/owner-info.ts'
import type { LockStatus } from '../../locks.ts'
import { isBusy } from '../../util/error-info.ts'
import type { CliCommand } from '../args.ts'
import { COMMON, SECONDS, define } from '../args.ts'
import { adviseServer, leave } from '../open-client.ts'
import { EXIT, ExitError, usageError } from '../exit.ts'
import { runUnderLock } from '../supervisor/run-command.ts'
import { ENVIRONMENT, HOLD, taskOf } from '../supervisor/task.ts'
import { report } from '../format-lock.ts'
import { isWatched } from '../output.ts'

export const run: CliCommand = define({
  takes: 'NAME',
  summary: 'hold a lock while a command runs',
  about: [
    'Hold the lock NAME while the command runs. Without --url or HOLDFAST_URL, only your own commands on this machine wait for each other.',
    'If the lock is lost, holdfast ends the command and all that it started before anybody else gets the lock: it sends --signal, and kills the rest a quarter of --ttl later, by default after 7.5 s.',
    'With --every, the command is a job. After it has exited with 0, nobody runs it again for nine tenths of DURATION, counted from its start. A run that failed or was cut off does not count, so call it often. If the job is running or done, holdfast exits with 0 at once.',
    ENVIRONMENT,
    SECONDS,
  ],
  options: {
    wait: {
      short: 'w',
      value: 'DURATION',
      help: 'how long to wait for the lock; default: forever, or 5s if the server cannot be reached',
    },
    nonblock: { short: 'n', help: 'do not wait; the same as --wait 0' },
    'conflict-exit-code': {
      short: 'E',
      value: 'N',
      help: 'exit code if somebody else has the lock; default: 75, or 0 with --every. 0 is silent in cron',
    },
    shared: { short: 's', help: 'share the lock with other --shared holders' },
    permits: { short: 'p', value: 'K/N', help: 'take K of the N permits of this name' },
    every: {
      value: 'DURATION',
      help: 'the command is a job that has to succeed once in this time, such as 1d',
    },
    ...HOLD,
    ...COMMON,
  },
  runs: true,
  examples: [
    {
      text: 'a cron job once on three hosts',
      line: 'holdfast run job --url redis://my-redis --every 1d -- ./job.sh',
    },
    {
      text: 'in cron, skip this run if the last one is still running',
      line: 'holdfast run sync -n -E 0 -- ./sync.sh',
    },
    {
      text: 'at most two at a time on this machine',
      line: 'holdfast run gpu --permits 1/2 --wait 10m -- ./train.sh',
    },
    {
      text: 'a shell one-liner',
      line: "holdfast run backup -- sh -c 'tar c data | gzip > data.tgz'",
    },
  ],
  async start(given) {
    const { url, shared, permits, every } = given.values
    const { 'conflict-exit-code': busyCode = every === undefined ? EXIT.held : 0 } = given.values
    const atOnce = given.values.nonblock
      ? '--nonblock'
      : every === undefined
        ? undefined
        : '--every'
    const wait = atOnce ? 0 : given.values.wait
    if (atOnce && given.values.wait !== undefined)
      throw usageError(`${atOnce} does not wait, but --wait does; leave one out`)
    const kinds = [
      shared && '--shared',
      permits && '--permits',
      every !== undefined && '--every',
    ].filter(Boolean)
    // Two holders at once would both do the job.
    if (kinds.length > 1)
      throw usageError(`${kinds.join(' and ')} are two kinds of locks; leave one out`)
    if (!Number.isInteger(busyCode) || busyCode > 255)
      throw usageError(`--conflict-exit-code is ${busyCode}; use a number from 0 to 255`)
    // Jobs usually involve several machines, so the user may have forgotten to name a server.
    if (every !== undefined) adviseServer(url)
    const task = await taskOf(url, given)
    const { name, locks, signals } = task
    const kind = permits ? 'semaphore' : 'lock'
    const isQuiet = task.quiet || (busyCode === 0 && !isWatched())
    try {
      // Without a wait there is nothing to say about it, however slow the machine is.
      return await runUnderLock(
        { ...task, everyMs: every, quiet: task.quiet || wait === 0 },
        async () => {
          const options = { signal: signals.interruption, ...(wait === undefined ? {} : { wait }) }
          if (permits)
            return locks.semaphore(name, permits.of).acquire({ ...options, permits: permits.take })
          return (shared ? locks.readWriteLock(name).readLock() : locks.mutex(name)).acquire(
            options,
          )
        },
      )
    } catch (error) {
      if (!isBusy(error)) throw error
      const inspect = (): Promise<LockStatus | undefined> => locks.inspect(name, { kind })
      const mistake =
        every === undefined
          ? undefined
          : await heldAround(name, async () => (await inspect())?.holders)
      if (mistake) throw new ExitError(EXIT.held, clean(mistake.message))
      const view = isQuiet ? undefined : await inspect().catch(() => undefined)
      const how = wait ? `gave up after ${seconds(wait)}` : 'did not wait'
      // With --quiet, and with -E 0 in a cron job, the user wants no message about a skipped run.
      const state = view?.holders.every(isDone) ? 'done' : 'held'
      const text = `"${clean(name)}" is ${state}; ${how}${view ? `\n${report({ ...view, waiters: [] }).trimEnd()}` : ''}`
      throw new ExitError(busyCode, isQuiet ? '' : text)
    } finally {
      await leave(locks, signals)
    }
  },
})
