/** Sends releases from a process that is exiting, and that cannot read any reply. */
import type { Command } from '../../contract.ts'
import type { Connection, RunScript, Script } from './connection.ts'
import type { Requests, Sender } from './requests.ts'
import type { Scripts } from './script.ts'

/** Up to this many releases leave the socket before the first reply arrives. */
const SMALL_BATCH = 32

interface ExitParts {
  readonly connection: Connection
  readonly isCluster: boolean
  readonly scripts: Scripts
  createRequests(sender: Sender): Requests
}

export function sendAtExit(commands: readonly Command<'leave'>[], parts: ExitParts): void {
  const { connection, isCluster, scripts } = parts
  const send = (selectScript: () => Script): void => {
    const run: RunScript = (_, keys, args) => connection.run(selectScript(), keys, args)
    const requests = parts.createRequests({ run, pipeline: (write) => write() })
    // No reply is read. A release that fails leaves a lease that expires by itself.
    for (const reply of requests.ask(commands)) reply.catch(() => {})
  }
  // A reply to a process that has exited resets the connection, which drops all unsent requests.
  // twemproxy closes the connection on this command, so it is sent only if it is needed.
  if (commands.length > SMALL_BATCH) connection.everywhere('CLIENT', 'REPLY', 'OFF').catch(() => {})
  // Behind a sharding proxy, this is the only script that every shard with a lock has cached.
  else if (commands.length > 1) send(() => scripts.usual)
  // This script also works when the memory is full. The first call caches it for the others, except
  // in a cluster, where each node has its own cache. A repeated release has no effect.
  let isCached = false
  send(() => {
    const script = isCached ? scripts.whenFull : { source: scripts.whenFull.source }
    isCached = !isCluster
    return script
  })
}
