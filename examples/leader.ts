/**
 * For several machines or pods that share the Redis server `redis://my-redis`. One of them leads,
 * and does the work of a poller or a scheduler.
 *
 * Put in the URL of your own server, start this twice, and stop the first one. On Ctrl-C or SIGTERM
 * the leader resigns, and the next candidate leads at once.
 */
import { setTimeout as pause } from 'node:timers/promises'
import { connect } from 'holdfast'

const locks = connect('redis://my-redis')
const stop = new AbortController()
for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => stop.abort())

for await (const term of locks.elect('poller', {
  label: `pid ${process.pid}`,
  signal: stop.signal,
})) {
  console.log(`leader of term ${term.fencingToken}`)
  const over = AbortSignal.any([stop.signal, term.signal])
  // After a freeze, `remainingMs` is 0 at once. The signal comes a moment later.
  while (!over.aborted && term.remainingMs > 0) {
    // Do one round of work here.
    await pause(100, undefined, { signal: over }).catch(() => {})
  }
  console.log(`term ${term.fencingToken} is over`)
}

console.log('resigned')
await locks.close()
