/**
 * Leader election for several machines or pods that share a server. The leader does the work of a
 * poller or a scheduler.
 *
 * Run this twice, and stop the first process. On Ctrl-C or SIGTERM the leader finishes its work and
 * resigns, and the next candidate leads immediately.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { connect } from 'holdfast'

const locks = connect(process.env['HOLDFAST_URL'] ?? 'redis://localhost')

const candidate = locks.election('poller').campaign({
  label: `pid ${process.pid}`,
  async onStartedLeading(term) {
    console.log(`leader of term ${term.fencingToken}`)
    while (!term.signal.aborted) {
      // Do one round of work here, and pass it `term.signal` and `term.fencingToken`.
      await sleep(100, undefined, { signal: term.signal })
    }
  },
  onStoppedLeading: (reason) => console.log(`the term is over: ${reason.code}`),
})
for (const signal of ['SIGINT', 'SIGTERM'] as const)
  process.once(signal, () => void candidate.stop())

await candidate.done
console.log('left the election')
await locks.close()
