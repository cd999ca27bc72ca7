import { expect, test, vi } from 'vitest'
import { EtcdClient } from '../../../../src/backends/etcd/grpc/client.ts'
import {
  type EtcdConnectionFactory,
  openConnection,
} from '../../../../src/backends/etcd/grpc/connection.ts'
import { simulatedTime } from '../../../../src/testing/simulated.ts'
import { closeAfterFile, closeAfterTest } from '../../../harness/helpers/cleanup.ts'
import { Etcd } from '../../../harness/servers/etcd.ts'

const { endpoints } = closeAfterFile(await Etcd.start())

test('a new client with one address gives up a dropped write soon after the new leader replies', async () => {
  let isDropped = false
  const streamEnds: Promise<void>[] = []
  // An election drops the first write, and all later calls are answered in the next term.
  const connectionFactory: EtcdConnectionFactory = async (...options) => {
    const connection = await openConnection(...options)
    return {
      endpoint: connection.endpoint,
      watch(listener) {
        const stream = connection.watch(listener)
        streamEnds.push(stream.ended)
        return stream
      },
      async call(method, requests) {
        if (method === 'LeaseGrant') return new Promise(() => (isDropped = true))
        const responses = await connection.call(method, requests)
        for (const { header } of responses)
          Object.assign(header!, { raftTerm: header!.raftTerm + 1 })
        return responses
      },
    }
  }
  const time = simulatedTime()
  const client = closeAfterTest(
    new EtcdClient({ endpoints }, { connectionFactory, runtime: time.runtime() }),
  )
  const onError = vi.fn<(error: unknown) => void>()
  client.call('LeaseGrant', {}).catch(onError)
  await expect.poll(() => isDropped).toBe(true)
  await Promise.all(streamEnds)
  await client.call('Txn', {})
  await time.advance(300)
  expect(onError.mock.calls).toMatchObject([[{ code: 'UNAVAILABLE' }]])
})
