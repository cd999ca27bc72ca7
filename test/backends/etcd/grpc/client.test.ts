/** How long the client looks for a leader. `../diagnose.proc.test.ts` has the real members. */

import { once } from 'node:events'
import { expect, test } from 'vitest'
import { EtcdBackend } from '../../../../src/backends/etcd/backend.ts'
import { EtcdClient } from '../../../../src/backends/etcd/grpc/client.ts'
import type { Connection } from '../../../../src/backends/etcd/grpc/connection.ts'
import {
  EtcdError,
  GRPC_STATUS,
  grpcStatusToError,
  toEtcdBackendError,
} from '../../../../src/backends/etcd/grpc/errors.ts'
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

interface Call {
  readonly method: string
  readonly token: string | undefined
  /** Counts the client's connections, from 1. */
  readonly connection: number
}

/** Creates a client with a password. A call fails if `serve` throws, and hangs on `'silent'`. */
function createScriptedClient(serve: (call: Call) => 'silent' | undefined) {
  const time = new SimulatedTime()
  const counts = { connections: 0, logins: 0 }
  const client = new EtcdClient(
    { endpoints: ['http://etcd'], user: 'app' },
    {
      runtime: time.runtime(),
      resolveHost: async () => ['192.0.2.1'],
      async connectionFactory(_url, _tls, _onClose, closing) {
        const connection = (counts.connections += 1)
        const call = async (method: string, _requests: unknown, token?: string) => {
          if (method === 'Authenticate') return [{ token: `t${(counts.logins += 1)}` } as never]
          if (serve({ method, token, connection }) !== 'silent') return [{ token } as never]
          await once(closing, 'abort')
          throw new EtcdError(GRPC_STATUS.unavailable, 'no reply')
        }
        return { ...LEADERLESS, call }
      },
    },
  )
  /** Makes a call. If it hangs, resets the connection as the dispatcher does. */
  async function send(method: 'Txn' | 'LeaseKeepAlive' = 'Txn'): Promise<string> {
    let outcome: string | undefined
    const call = client.call(method, {}).then(
      () => (outcome = 'reply'),
      (error: unknown) => (outcome = toEtcdBackendError(error).code),
    )
    await time.advance(1000)
    if (outcome === undefined) client.resetConnection()
    return time.runUntilSettled(call)
  }
  return { counts, send }
}

test('a failover from a hung member costs no login', async () => {
  let hungConnection = 0
  const { counts, send } = createScriptedClient(({ connection }) =>
    connection === hungConnection ? 'silent' : undefined,
  )
  for (const connection of [1, 2]) {
    expect(await send()).toBe('reply')
    hungConnection = connection
    expect(await send()).toBe('UNAVAILABLE')
  }
  expect(await send()).toBe('reply')
  expect(counts).toEqual({ connections: 3, logins: 1 })
})

test('a cluster that cannot write causes no logins', async () => {
  // The client's own probes are transactions.
  const { counts, send } = createScriptedClient(({ method }) =>
    method === 'Txn' ? undefined : 'silent',
  )
  for (let count = 0; count < 3; count += 1)
    expect(await send('LeaseKeepAlive')).toBe('UNAVAILABLE')
  expect(counts.logins).toBe(1)
})

test('a token that stalls a second connection is replaced, even if keep-alives ignore it', async () => {
  let stalledToken = ''
  const { counts, send } = createScriptedClient(({ method, token }) =>
    method === 'Txn' && token === stalledToken ? 'silent' : undefined,
  )
  expect(await send()).toBe('reply')
  stalledToken = 't1'
  for (let count = 0; count < 2; count += 1) {
    expect(await send('LeaseKeepAlive')).toBe('reply')
    expect(await send()).toBe('UNAVAILABLE')
  }
  expect(await send()).toBe('reply')
  expect(counts.logins).toBe(2)
})

test('a permission that the user lacks costs no login', async () => {
  const { counts, send } = createScriptedClient(() => {
    throw grpcStatusToError(GRPC_STATUS.permissionDenied, 'etcdserver: permission denied')
  })
  expect([await send(), await send()]).toEqual(['PERMISSION_DENIED', 'PERMISSION_DENIED'])
  expect(counts.logins).toBe(1)
})

test.for([
  ['unknown', 'not a primary lessor'],
  ['unknown', 'raft: stopped'],
  ['unknown', 'raft proposal dropped'],
  ['unknown', 'etcdserver: request cancelled'],
  ['internal', 'stream terminated by RST_STREAM with error code: INTERNAL_ERROR'],
] as const)('the client leaves a member that replies %s: %s', async ([status, message]) => {
  const { send } = createScriptedClient(({ connection }) => {
    if (connection === 1) throw grpcStatusToError(GRPC_STATUS[status], message)
    return undefined
  })
  expect([await send('LeaseKeepAlive'), await send()]).toEqual(['UNAVAILABLE', 'reply'])
})
