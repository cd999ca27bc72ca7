/** Finds free ports for the servers of a test. */

import { randomInt } from 'node:crypto'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { createServer } from 'node:net'

/**
 * A range below the ephemeral ports (32,768 and up), so that no other socket takes a server's port
 * while it restarts. A Redis Cluster node also needs the port 10,000 above its own.
 */
const [FIRST, COUNT] = [10_000, 10_000]

/** Each process starts at a random offset. */
let next = randomInt(COUNT)

/** Returns a free TCP port, which no other test gets until this process exits. */
export async function freePort(): Promise<number> {
  const port = FIRST + next
  next = (next + 1) % COUNT
  return (await reserve(port)) && (await isFree(port)) ? port : freePort()
}

/**
 * A TCP port also looks free while its server starts or restarts. So the UDP port with the same
 * number serves as a lock between the test processes, which the system releases on exit.
 */
async function reserve(port: number): Promise<boolean> {
  const socket = createSocket('udp4').unref()
  try {
    await once(socket.bind(port, '127.0.0.1'), 'listening')
    return true
  } catch {
    socket.close()
    return false
  }
}

async function isFree(port: number): Promise<boolean> {
  const probe = createServer()
  try {
    // Rejects if the port is taken.
    await once(probe.listen(port, '127.0.0.1'), 'listening')
  } catch {
    return false
  }
  probe.close()
  await once(probe, 'close')
  return true
}
