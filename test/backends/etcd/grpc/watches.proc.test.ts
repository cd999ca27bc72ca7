/** Watches on a real server, whose connection fails at a critical moment. */

import { expect, test, vi } from 'vitest'
import { EtcdBackend } from '../../../../src/backends/etcd/backend.ts'
import { EtcdClient } from '../../../../src/backends/etcd/grpc/client.ts'
import {
  type EtcdConnectionFactory,
  openConnection,
} from '../../../../src/backends/etcd/grpc/connection.ts'
import { Watches } from '../../../../src/backends/etcd/grpc/watches.ts'
import { getPrefixRange } from '../../../../src/backends/etcd/queue/keys.ts'
import { MAX_CAPACITY, type WaitingResult } from '../../../../src/contract.ts'
import { sleepFor } from '../../../../src/runtime/runtime.ts'
import { closeAfterFile, closeAfterTest } from '../../../harness/helpers/cleanup.ts'
import {
  recordBackendEvents,
  bindCommands,
  dropContention,
} from '../../../harness/helpers/commands.ts'
import { Etcd } from '../../../harness/servers/etcd.ts'

const { endpoints } = closeAfterFile(await Etcd.start())

test('if the connection is lost in the tick in which a watch opens, the next one notifies the waiter', async () => {
  let watchCount = 0
  const connectionFactory: EtcdConnectionFactory = async (
    endpoint,
    tlsOptions,
    onLost,
    closing,
  ) => {
    const connection = await openConnection(endpoint, tlsOptions, onLost, closing)
    return {
      endpoint,
      call: (...args) => connection.call(...args),
      watch(...args) {
        const stream = connection.watch(...args)
        watchCount += 1
        // The first stream only reads the Raft term.
        if (watchCount === 2) onLost(new Error('the connection was lost'))
        return stream
      },
    }
  }
  const holder = closeAfterTest(new EtcdBackend(new EtcdClient({ endpoints })))
  const waiter = closeAfterTest(
    new EtcdBackend(new EtcdClient({ endpoints }, { connectionFactory })),
  )
  const events = recordBackendEvents(waiter)
  const request = {
    name: 'a',
    weight: MAX_CAPACITY,
    capacity: MAX_CAPACITY,
    ttlMs: 60_000,
    waiterTtlMs: 60_000,
    blocking: true,
  }
  await bindCommands(holder).acquire({ ...request, ownerToken: 'first' })
  const { fencingToken } = (await bindCommands(waiter).acquire({
    ...request,
    ownerToken: 'second',
  })) as WaitingResult
  dropContention(events, 'a')
  await expect.poll(() => watchCount).toBe(3)
  await bindCommands(holder).release({ ...request, ownerToken: 'first' })
  await expect.poll(() => events).toEqual([{ type: 'request-changed', name: 'a', fencingToken }])
})

test('a watch that starts during the backoff of a failed stream does not cause a second stream', async () => {
  const client = closeAfterTest(new EtcdClient({ endpoints }))
  const openStream = vi.spyOn(client, 'watch')
  const watches = closeAfterTest(new Watches(client))
  const created: string[] = []
  const watch = (prefix: string): void =>
    void watches.watch(getPrefixRange(prefix), {
      onCreated: () => created.push(prefix),
      onEvents() {},
      onRejected() {},
    })
  watch('old/')
  await expect.poll(() => created).toEqual(['old/'])
  const stream = await (openStream.mock.results[0]!.value as ReturnType<EtcdClient['watch']>)
  stream.end()
  await stream.ended
  watch('new/')
  // This timer fires after that of the first backoff.
  await sleepFor(client.runtime, 50)
  expect(openStream).toHaveBeenCalledTimes(2)
  await expect.poll(() => created).toEqual(['old/', 'old/', 'new/'])
})
