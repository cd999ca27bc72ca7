/** `holdfast release NAME`: asks the holder to release it, or removes the holder or waiter with a fencing token, and nobody else. */
import { QUEUE_KINDS } from '../../core/options.ts'
import { clean, seconds } from '../../util/format.ts'
import type { CliCommand } from '../args.ts'
import { COMMON, define } from '../args.ts'
import { adviseServer, queuesOf, withLocks } from '../open-client.ts'
import { EXIT, ExitError, usageError } from '../exit.ts'
import { processName, report } from '../format-lock.ts'
import { answer, say } from '../output.ts'

/** How long to wait for a holder that was asked. */
const ASK_MS = 30_000

export const release: CliCommand = define({
  takes: 'NAME',
  summary: 'get a lock back from its holder',
  about: [
    'With --request, ask the holder to release NAME, and wait until it does. A command under holdfast run gets its --signal, and may finish its work. A program is told if it listens: lease.on("release-requested", …).',
    'With --force, take NAME away from the holder or waiter with that fence, which holdfast show prints. The holder may keep working until its next renewal. So only do this if it is dead, or if a database checks its fence.',
  ],
  options: {
    request: { help: 'request a release from the holder, and wait for it' },
    force: { help: 'remove a holder or waiter without its consent' },
    'fencing-token': { value: 'N', help: 'the holder or waiter that --force removes' },
    kind: {
      value: 'KIND',
      help: 'lock, semaphore or election; default: the first of them that somebody holds',
    },
    wait: {
      short: 'w',
      value: 'DURATION',
      help: 'how long to wait for a holder that was asked; default: 30s',
    },
    ...COMMON,
  },
  examples: [
    { text: 'the holder is working', line: 'holdfast release deploy/api --request --wait 1m' },
    {
      text: 'the holder is dead',
      line: 'holdfast release deploy/api --force --fencing-token 4711',
    },
  ],
  async start({ values, word: name }) {
    const { url, request, force, 'fencing-token': fencingToken, kind: only, wait = ASK_MS } = values
    if (fencingToken !== undefined && !force) throw usageError('--fencing-token requires --force')
    if (request === force) throw usageError('use either --request or --force --fencing-token N')
    if (force && fencingToken === undefined)
      throw usageError('--force requires --fencing-token N; holdfast show NAME prints the token')
    const kinds = only ? [only] : QUEUE_KINDS
    return withLocks(url, async (locks) => {
      const before = await queuesOf(locks, name, kinds)
      if (before.length === 0) adviseServer(url)
      const asked = before.filter(({ holders }) => holders.length > 0).slice(0, 1)
      const isFree = fencingToken === undefined && asked.length === 0
      // If a job is done, there is nobody to ask. Wait only if it ends soon.
      const pending = asked.filter(({ holders }) =>
        holders.some((one) => !one.retained || one.remainingMs < wait),
      )
      const working = pending.flatMap(({ holders }) => holders.filter(({ retained }) => !retained))
      if (fencingToken === undefined && working.length > 0)
        say(`asked ${working.map(processName).join(', ')}; waiting up to ${seconds(wait)}`)
      const outcomes = await Promise.all(
        fencingToken === undefined
          ? pending.map(({ kind }) => locks.requestRelease(name, { kind, wait }))
          : before.map(({ kind }) =>
              locks.forceRelease(name, BigInt(Math.trunc(fencingToken)), { kind }),
            ),
      )
      if (!isFree && !outcomes.includes(true)) {
        const after = await queuesOf(locks, name, kinds)
        const isOver = after.some(
          ({ kind, holders }) => kind === asked[0]?.kind && holders[0]?.retained,
        )
        const late = isOver
          ? 'its job is done, and not due yet'
          : `was not released within ${seconds(wait)}`
        const why =
          fencingToken === undefined
            ? late
            : `nobody has fence ${fencingToken}, and nothing has changed`
        const now = after.map((view) => `\n${report(view, true).trimEnd()}`).join('')
        throw new ExitError(
          EXIT.held,
          `"${clean(name)}": ${why}; ${now ? 'now:' : 'nobody holds it'}${now}`,
        )
      }
      const holder = before
        .flatMap(({ holders }) => holders)
        .find((one) => Number(one.fencingToken) === fencingToken)
      // On PostgreSQL, a transaction that began with `postgresCondition` keeps others out until it ends.
      const left =
        holder && locks.backendKind === 'postgres' ? await queuesOf(locks, name, kinds) : []
      if (
        left.some(({ holders }) => holders.some((one) => one.fencingToken === holder?.fencingToken))
      ) {
        const why = 'was taken away, but an open transaction of its holder keeps others out'
        throw new ExitError(
          EXIT.held,
          `"${clean(name)}": ${why}; end that in the database, with pg_terminate_backend`,
        )
      }
      const done = holder
        ? `released${holder.retained ? '' : '. If its holder is alive, it may keep working until its next renewal'}`
        : `still held, and the waiter with fence ${fencingToken} has left`
      const said = isFree
        ? 'free, so nobody was asked'
        : fencingToken === undefined
          ? 'released'
          : done
      answer(`${clean(name)} is ${said}\n`, {
        name,
        released: fencingToken === undefined || holder !== undefined,
      })
      return { code: 0 }
    })
  },
})
