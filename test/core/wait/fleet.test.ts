/** Thirty replicas overload one lock, on a server that keeps up with them or falls behind. */

import { describe, expect, test } from 'vitest'
import type { AcquireOptions } from '../../../src/core/request/options.ts'
import { trackOutcome } from '../../harness/helpers/world.ts'
import { createReplicas } from '../../harness/overload.ts'
import { createSlowServer } from '../slow-server.ts'

const WAIT_MS = 2000
const WORK_MS = 200
/** The server needs this long for each command. It then runs 140 in a second. */
const SLOW_MS = 7
const FAST_MS = 0.5
const SETTLE_WAITS = 8

function createFleet(serviceMs: number, givesUpBy: 'wait' | 'signal', length = 30) {
  const server = createSlowServer(serviceMs, { slowAcquireAfterMs: 3_600_000 })
  const { time } = server
  const runtime = time.runtime()
  const replicas = Array.from({ length }, () => server.connect())
  const served: { readonly number: number; readonly replica: number }[] = []
  let callCount = 0
  const createDeadline = (): AcquireOptions => {
    if (givesUpBy === 'wait') return { wait: WAIT_MS }
    const controller = new AbortController()
    runtime.after(WAIT_MS, () => controller.abort('timeout'))
    return { signal: controller.signal }
  }
  const call = () => {
    const number = callCount++
    const replica = number % length
    const work = () => {
      served.push({ number, replica })
      return new Promise<void>((done) => void runtime.after(WORK_MS, done))
    }
    return trackOutcome(replicas[replica]!.run('a', createDeadline(), work))
  }
  /** Makes calls at random times for so many waits. Only their commands and grants are kept. */
  const offer = async (waits: number, perSecond = 120) => {
    served.length = 0
    server.log.length = 0
    const calls = []
    for (const endsAt = time.now + waits * WAIT_MS; time.now < endsAt;) {
      calls.push(call())
      await time.advance((-1000 * Math.log(1 - runtime.random())) / perSecond)
    }
    return { calls, goodput: (served.length * WORK_MS) / (waits * WAIT_MS) }
  }
  const isInOrder = () =>
    served.every(({ number }, index) => number > (served[index - 1]?.number ?? -1))
  const count = (op: string) => server.log.filter(({ command }) => command.op === op).length
  return { server, time, served, offer, isInOrder, count }
}

describe.each(['wait', 'signal'] as const)('if callers give up by %s', (givesUpBy) => {
  test('a server that has fallen behind catches up, and the lock is busy', async () => {
    const { offer } = createFleet(SLOW_MS, givesUpBy)
    await offer(SETTLE_WAITS)
    expect((await offer(4)).goodput).toBeGreaterThan(0.7)
  })

  test('each replica sends about one caller in a wait, and seldom looks up the holder', async () => {
    const { offer, count } = createFleet(FAST_MS, givesUpBy)
    await offer(SETTLE_WAITS)
    expect((await offer(4)).goodput).toBeGreaterThan(0.9)
    expect(count('acquire') / 4).toBeLessThan(1.25 * 30)
    expect(count('inspect') / 4).toBeLessThan(30)
  })

  test('after the overload, a short queue is in order again, although callers time out', async () => {
    const { server, offer, isInOrder } = createFleet(SLOW_MS, givesUpBy, 3)
    await offer(SETTLE_WAITS)
    server.serviceMs = FAST_MS
    await offer(5, 3)
    const { calls } = await offer(15, 8)
    expect(calls.filter(({ error }) => error).length).toBeGreaterThan(20)
    expect(isInOrder()).toBe(true)
  })

  test.each([
    ['a long stall', [1.5 * WAIT_MS]],
    ['two short stalls', [900, 900]],
  ])('after %s, a short queue keeps its order', async (_, stallsMs) => {
    const { server, time, offer, isInOrder } = createFleet(FAST_MS, givesUpBy, 2)
    await offer(3, 9)
    for (const stallMs of stallsMs) {
      const resumesAt = time.now + stallMs
      server.getDelayMs = () => Math.max(0, resumesAt - time.now)
      await offer(1.5, 9)
    }
    await offer(1, 9)
    const { calls } = await offer(20, 9)
    expect(calls.filter(({ error }) => /skipped/.test(String(error)))).toEqual([])
    expect(isInOrder()).toBe(true)
  })
})

test('a replica that has no caller for a moment does not take the share of the others', async () => {
  const { time, runtime, replicas } = createReplicas(30)
  const served = replicas.map(() => 0)
  const arrive = (): void => {
    const index = Math.floor(runtime.random() * replicas.length)
    const work = () => (served[index]!++, new Promise<void>((done) => runtime.after(60, done)))
    trackOutcome(replicas[index]!.run('a', { wait: WAIT_MS }, work))
    runtime.after((-1000 * Math.log(1 - runtime.random())) / 80, arrive)
  }
  arrive()
  await time.advance(SETTLE_WAITS * WAIT_MS)
  served.fill(0)
  await time.advance(12 * WAIT_MS)
  expect(Math.min(...served)).toBeGreaterThan(Math.max(...served) / 3)
})

test('errors name the overload, and then a holder that hangs', async () => {
  const { server, offer } = createFleet(FAST_MS, 'wait', 3)
  const listMessages = async () => {
    const { calls } = await offer(2)
    return calls.flatMap(({ error }) => (error as Error | undefined)?.message ?? [])
  }
  await offer(SETTLE_WAITS)
  expect(new Set((await listMessages()).map((text) => text.split('#').at(-1)))).toEqual(
    new Set(['overloaded-lock.']),
  )
  const holder = trackOutcome(server.peer.acquire('a', { label: 'stuck' }))
  await offer(3.5)
  expect(holder.settled).toBe(true)
  const messages = await listMessages()
  expect(messages.length).toBeGreaterThan(100)
  expect(messages.filter((text) => !text.includes('stuck'))).toEqual([])
})
