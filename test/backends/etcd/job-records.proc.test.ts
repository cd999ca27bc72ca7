/**
 * etcd has no clock, so a job detects clock skew from the TTL that a record has left. A record that
 * is being written or removed must not look a week old. Each TTL costs a call, so a replica must not
 * ask for it on every read.
 */

import { EventEmitter, once } from 'node:events'
import { expect, test, vi } from 'vitest'
import { EtcdBackend } from '../../../src/backends/etcd/backend.ts'
import { EtcdClient } from '../../../src/backends/etcd/grpc/client.ts'
import type { Method } from '../../../src/backends/etcd/grpc/rpc.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { Etcd, LONG_TIMEOUT } from '../../harness/servers/etcd.ts'

const { endpoints } = closeAfterFile(await Etcd.start())

/** Starts a replica whose function runs until `finish` is called. */
function createReplica(name: string) {
  const client = new EtcdClient({ endpoints })
  const logger = { warn: vi.fn<(message: string) => void>(), debug() {} }
  const locks = closeAfterTest(connect(new EtcdBackend(client), { ...LONG_TIMEOUT, logger }))
  const events = new EventEmitter()
  const job = locks.job(name, { cron: '@yearly' }, () => {
    events.emit('started')
    return once(events, 'finish')
  })
  return {
    run: () => job.run(),
    close: () => locks.close(),
    started: once(events, 'started'),
    finish: () => events.emit('finish'),
    getSkewWarnings: () => logger.warn.mock.calls.filter(([text]) => text.includes('CLOCK_SKEW')),
    /** Delays each later call of `delayedMethod` until `action` has completed. */
    before(delayedMethod: Method, action: () => Promise<unknown>): void {
      const call = client.call.bind(client)
      vi.spyOn(client, 'call').mockImplementation(async (method, message) => {
        if (method === delayedMethod) await action()
        return call<Method>(method, message)
      })
    },
  }
}

test('a record that is read while it is written causes no warning of clock skew', async () => {
  const [runner, reader] = [createReplica('written'), createReplica('written')]
  const running = runner.run()
  await runner.started
  const statuses = new Set<string>()
  runner.before('Txn', async () => statuses.add((await reader.run()).status))
  runner.finish()
  await running
  expect([...statuses]).toEqual(['running', 'done'])
  expect(reader.getSkewWarnings()).toEqual([])
})

test('a record that is removed while it is read causes no warning of clock skew', async () => {
  const [runner, reader] = [createReplica('removed'), createReplica('removed')]
  const running = runner.run()
  await runner.started
  reader.before('LeaseTimeToLive', async () => {
    runner.finish()
    await running
    // Obsolete records are removed in the background, and `close` waits for that.
    await runner.close()
  })
  expect(await reader.run()).toMatchObject({ status: 'done' })
  expect(reader.getSkewWarnings()).toEqual([])
})

test('a replica asks etcd only once for the TTL of each record', async () => {
  const [runner, reader] = [createReplica('history'), createReplica('history')]
  let callCount = 0
  reader.before('LeaseTimeToLive', async () => (callCount += 1))
  const running = runner.run()
  await runner.started
  runner.finish()
  await running
  await runner.close()
  expect(await reader.run()).toMatchObject({ status: 'done' })
  expect(callCount).toBe(1)
  for (let read = 0; read < 3; read += 1) await reader.run()
  expect(callCount).toBe(1)
})

test('a replica does not ask for the TTL of a record that it removes', async () => {
  const runner = createReplica('discarded')
  const running = runner.run()
  await runner.started
  let callCount = 0
  runner.before('LeaseTimeToLive', async () => (callCount += 1))
  runner.finish()
  await running
  await runner.close()
  expect(callCount).toBe(0)
})
