/** How long the client looks for a leader. `../diagnose.proc.test.ts` has the real members. */
import { once } from 'node:events'
import { expect, test } from 'vitest'
import type { Connection } from '../../../../src/backends/etcd/grpc/connection.ts'
import { EtcdError, GRPC_STATUS } from '../../../../src/backends/etcd/grpc/errors.ts'
import { EtcdBackend, EtcdClient } from '../../../../src/backends/etcd/index.ts'
import { sleepFor } from '../../../../src/runtime/runtime.ts'
import { SimulatedTime } from '../../../../src/testing/simulated.ts'
import { connect } from '../../../harness/connect.ts'

const LEADERLESS: Connection = {
  endpoint: 'http://etcd',
  call: () => Promise.reject(new EtcdError(GRPC_STATUS.unavailable, 'etcdserver: no leader')),
  watch: () => ({ ended: Promise.resolve(), send() {}, end() {} }),
}

function createLocks(time: SimulatedTime) {
  const runtime = time.runtime()
  const client = new EtcdClient(
    { endpoints: [LEADERLESS.endpoint] },
    { runtime, connectionFactory: async () => LEADERLESS, resolveHost: async () => ['192.0.2.1'] },
  )
  return connect(new EtcdBackend(client), { runtime })
}

test('a new client reports a missing leader within the default request timeout', async () => {
  const time = new SimulatedTime()
  const [caller, checker] = [createLocks(time), createLocks(time)]
  await expect(time.runUntilSettled(caller.acquire('a'))).rejects.toThrow('no leader')
  await expect(time.runUntilSettled(checker.ping({ timeout: '1m' }))).rejects.toThrow('no leader')
  await time.runUntilSettled(Promise.all([caller.close(), checker.close()]))
})

test('concurrent calls all wait for a leader, although the first refusal ends their connection', async () => {
  const time = new SimulatedTime()
  const runtime = time.runtime()
  let hasLeader = false
  runtime.after(500, () => (hasLeader = true))
  const closings: AbortSignal[] = []
  const client = new EtcdClient(
    { endpoints: [LEADERLESS.endpoint] },
    {
      runtime,
      resolveHost: async () => ['192.0.2.1'],
      async connectionFactory(_url, _tls, _onClose, closing) {
        closings.push(closing)
        let callCount = 0
        return {
          ...LEADERLESS,
          async call(method, requests) {
            await sleepFor(runtime, ++callCount)
            return hasLeader ? [] : LEADERLESS.call(method, requests)
          },
        }
      },
    },
  )
  const calls = ['a', 'b', 'c'].map((key) => client.call('Put', { key: Buffer.from(key) }))
  await time.runUntilSettled(Promise.all(calls))
  expect(closings.filter(({ aborted }) => !aborted)).toHaveLength(1)
  client.close()
})

/** Creates a client of two members, which take 100 ms for a set-up, a call, and an aborted call. */
function createSlowClient(user?: string) {
  const time = new SimulatedTime()
  const runtime = time.runtime()
  const members: { readonly endpoint: string; isSilent: boolean }[] = []
  const client = new EtcdClient(
    { endpoints: ['http://a', 'http://b'], user },
    {
      runtime,
      resolveHost: async () => ['192.0.2.1'],
      async connectionFactory(endpoint, _tls, _onClose, closing) {
        const member = { endpoint, isSilent: false }
        members.push(member)
        await sleepFor(runtime, 100)
        closing.throwIfAborted()
        const call = async (method: string) => {
          if (member.isSilent && method === 'Authenticate') await once(closing, 'abort')
          await sleepFor(runtime, 100)
          if (closing.aborted) throw new EtcdError(GRPC_STATUS.unavailable, 'no reply')
          return [{ endpoint } as never]
        }
        return { ...LEADERLESS, endpoint, call }
      },
    },
  )
  return { time, client, members, put: () => client.call('Put', { key: Buffer.from('a') }) }
}

test('every race leads to another member than the silent one', async () => {
  const { time, client, members, put } = createSlowClient()
  const served = await time.runUntilSettled(put())
  for (let count = 0; count < 2; count += 1) {
    const reply = put()
    await time.advance(50)
    client.resetConnection()
    expect(await time.runUntilSettled(reply)).toEqual(served)
    expect(members.at(-1)).not.toMatchObject(served)
  }
})

test('a login on the connection that has lost the race does not fail the resend', async () => {
  const { time, client, members, put } = createSlowClient('app')
  const resent = put().catch(put)
  await time.advance(50)
  for (const member of members) member.isSilent = true
  await time.advance(1000)
  client.resetConnection()
  await expect(time.runUntilSettled(resent)).resolves.toBeDefined()
})
