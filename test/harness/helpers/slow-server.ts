import { setTimeout as sleep } from 'node:timers/promises'
import { expect } from 'vitest'
import { DEFAULT_TTL_MS } from '../../../src/contract.ts'
import { TcpProxy } from '../proxies/tcp-proxy.ts'

/** The bound of "Slow servers" in docs/edge-cases.md. */
const MAX_LATENCY_MS = 2000

interface Lease {
  release(): Promise<string>
}

/** The part of `Locks` that is used here, so that a client of the built package fits too. */
interface Client {
  run(name: string, work: () => string): Promise<string>
  acquire(name: string, options: { wait: '1m' }): Promise<Lease>
  tryAcquire(name: string): Promise<Lease | undefined>
  close(): Promise<void>
}

/**
 * Checks that a call, a try and a held lease survive if a server suddenly needs 2 s for each request.
 * Each has its own client, so that it is the first to meet the silence.
 *
 * @param connectTo - Creates a client for the port of a proxy.
 * @param direction - With `up`, the server executes requests late. With `down`, it replies late.
 */
export async function expectToSurviveSlowServer(
  port: number,
  connectTo: (port: number) => Client,
  direction: 'up' | 'down' = 'down',
): Promise<void> {
  const proxy = await TcpProxy.start(port)
  const clients = [connectTo(proxy.port), connectTo(proxy.port), connectTo(proxy.port)] as const
  const [caller, trier, holder] = clients
  const name = `slow-${proxy.port}`
  try {
    for (const locks of clients) await (await locks.acquire(name, { wait: '1m' })).release()
    const lease = await holder.acquire(name, { wait: '1m' })
    proxy.delay(MAX_LATENCY_MS, direction)
    const outcomes = await Promise.all([
      caller.run(`${name}:call`, () => 'ran'),
      trier.tryAcquire(`${name}:try`).then((granted) => granted?.release()),
      // The lease lasts this long only if two slow renewals in a row succeed.
      sleep(1.4 * DEFAULT_TTL_MS).then(() => (proxy.heal(), lease.release())),
    ])
    expect(outcomes).toEqual(['ran', 'released', 'released'])
  } finally {
    proxy.heal()
    await Promise.all(clients.map((locks) => locks.close()))
    await proxy.end()
  }
}
