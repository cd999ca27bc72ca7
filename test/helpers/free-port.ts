/** Finds free ports for the servers of a test. */
import { randomInt } from 'node:crypto'
import { once } from 'node:events'
import { createServer } from 'node:net'

/**
 * Systems give ports above 32,767 to clients, and to servers that take any port. So nobody takes one of these while a server of a test
 * is away. A server of a Redis cluster needs a second port, 10,000 above its own.
 */
const [FIRST, COUNT] = [10_000, 10_000]

/** Each process begins at a random port. It comes back to a port only after all others. */
let next = randomInt(COUNT)

export async function freePort(): Promise<number> {
  const port = FIRST + next
  next = (next + 1) % COUNT
  return (await isFree(port)) ? port : freePort()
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
