/** Watches on a real server, when their connection ends at a bad moment. */
import { expect, test } from 'vitest'
import type { WaitingResult } from '../../../src/contract.ts'
import { MAX_CAPACITY } from '../../../src/contract.ts'
import type { EtcdConnectionFactory } from '../../../src/backends/etcd/connection.ts'
import { openConnection } from '../../../src/backends/etcd/connection.ts'
import { EtcdBackend, EtcdClient } from '../../../src/backends/etcd/index.ts'
import { Etcd } from '../../helpers/etcd.ts'
import { forFile, forTest } from '../../helpers/for-test.ts'
import { recordBackendEvents, bindCommands } from '../../helpers/commands.ts'

const { endpoints } = forFile(await Etcd.start())

test('a connection ends in the turn in which a watch opens, and the waiter is told over the next one', async () => {
  let watches = 0
  const open: EtcdConnectionFactory = async (endpoint, security, lost, closing) => {
    const connection = await openConnection(endpoint, security, lost, closing)
    return {
      endpoint,
      call: (...way) => connection.call(...way),
      watch(...way) {
        const stream = connection.watch(...way)
        watches += 1
        if (watches === 1) lost(new Error('the connection was lost'))
        return stream
      },
    }
  }
  const holder = forTest(new EtcdBackend(new EtcdClient({ endpoints })))
  const waiter = forTest(
    new EtcdBackend(new EtcdClient({ endpoints }, { connectionFactory: open })),
  )
  const hints = recordBackendEvents(waiter)
  const entry = {
    name: 'a',
    weight: MAX_CAPACITY,
    capacity: MAX_CAPACITY,
    ttlMs: 60_000,
    waiterTtlMs: 60_000,
    blocking: true,
  }
  await bindCommands(holder).acquire({ ...entry, ownerToken: 'first' })
  const { fencingToken } = (await bindCommands(waiter).acquire({
    ...entry,
    ownerToken: 'second',
  })) as WaitingResult
  await expect.poll(() => watches).toBe(2)
  await bindCommands(holder).release({ ...entry, ownerToken: 'first' })
  await expect.poll(() => hints).toEqual([{ type: 'request-changed', name: 'a', fencingToken }])
})
