import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import type { EtcdClient } from '../../../../src/backends/etcd/grpc/client.ts'
import { EtcdLeases } from '../../../../src/backends/etcd/queue/leases.ts'
import type { StoredRequest } from '../../../../src/backends/etcd/queue/records.ts'
import { LeaseClock } from '../../../../src/runtime/lease-clock.ts'

const delayMs = fc.oneof(fc.constant(0), fc.nat(3000))
const step = fc.record({
  action: fc.constantFrom('grant', 'keepAlive', 'reuse', 'adopt'),
  idleMs: delayMs,
  requestMs: delayMs,
  replyMs: delayMs,
})

test('at any latency, the client never expects a lease to last longer than on the server', () =>
  fc.assert(
    fc.property(fc.integer({ min: 2, max: 30 }), fc.array(step), async (ttlSeconds, steps) => {
      const ttlMs = ttlSeconds * 1000
      const expiryById = new Map<bigint, number>()
      let nowMs = 0
      let latency = { requestMs: 0, replyMs: 0 }
      const call = async (method: string, { id = BigInt(expiryById.size + 1) }) => {
        nowMs += latency.requestMs
        const isExpired = (expiryById.get(id) ?? Infinity) <= nowMs
        if (method !== 'LeaseTimeToLive' && !isExpired) expiryById.set(id, nowMs + ttlMs)
        const ttl = Math.floor((expiryById.get(id)! - nowMs) / 1000)
        nowMs += latency.replyMs
        return { id, ttl }
      }
      const callStreaming = (method: string, requests: { id: bigint }[]) =>
        Promise.all(requests.map((request) => call(method, request)))
      const leases = new EtcdLeases(
        { call, callStreaming } as unknown as EtcdClient,
        new LeaseClock({ monotonicMs: () => nowMs, wallMs: () => nowMs }),
      )

      let lease = await leases.grant(ttlMs)
      for (const { action, idleMs, ...delays } of steps) {
        nowMs += idleMs
        latency = delays
        const startedAt = nowMs
        if (action === 'grant') lease = await leases.grant(ttlMs)
        else if (action === 'keepAlive') await leases.keepAlive(lease)
        else if (action === 'adopt')
          lease = await leases.adopt({
            lease: lease.id,
            record: { leaseTtlMs: ttlMs },
          } as StoredRequest)
        else {
          leases.returnToPool(lease)
          lease = await leases.takePooledOrGrant(ttlMs)
        }
        const remainingMs = Math.max(0, expiryById.get(lease.id)! - startedAt)
        expect(Number(lease.validUntil) - startedAt).toBeLessThanOrEqual(remainingMs)
      }
    }),
  ))
