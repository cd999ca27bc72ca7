/** Connections that break at each WAIT look like a proxy without that command. */

import { expect, test } from 'vitest'
import type { Locks } from '../../../src/index.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

const primary = closeAfterFile(await RedisServer.start('--repl-diskless-sync-delay', '0'))
closeAfterFile(await RedisServer.start('--replicaof', '127.0.0.1', String(primary.port)))

async function connectThroughProxy(): Promise<{ locks: Locks; proxy: TcpProxy }> {
  const proxy = closeAfterTest(await TcpProxy.start(primary.port))
  const url = `redis://127.0.0.1:${proxy.port}?replicas=1`
  return { proxy, locks: closeAfterTest(connect(url, { requestTimeoutMs: 60_000 })) }
}

const isWait = (text: string): boolean => /\r\nwait\r\n/i.test(text)

test('a client that has used WAIT treats resets at that command as an outage', async () => {
  const { locks, proxy } = await connectThroughProxy()
  await expect.poll(() => locks.run('before', () => 'ran')).toBe('ran')
  let resetCount = 0
  proxy.resetWhen = (text) => isWait(text) && (resetCount += 1) <= 4
  expect(await locks.run('during', { wait: '1m' }, () => 'ran')).toBe('ran')
})

test('a new client names WAIT as a possible cause of resets, and recovers', async () => {
  const { locks, proxy } = await connectThroughProxy()
  proxy.resetWhen = isWait
  await expect(locks.acquire('first', { wait: 0 })).rejects.toThrow('does not support WAIT')
  proxy.resetWhen = () => false
  await expect.poll(() => locks.run('later', () => 'ran')).toBe('ran')
})

test.each([
  ['before a connection is made', false, (): boolean => true],
  ['after WAIT has succeeded', true, isWait],
])('an outage %s brings no advice to remove replicas', async (_, hasLocked, resetWhen) => {
  const { locks, proxy } = await connectThroughProxy()
  if (hasLocked) await locks.run('before', { wait: '1m' }, () => {})
  proxy.resetWhen = resetWhen
  await expect(locks.tryAcquire('outage')).rejects.toMatchObject({
    code: 'UNAVAILABLE',
    message: expect.not.stringContaining('replicas') as string,
  })
  proxy.resetWhen = () => false
})

test.each([
  ['WAIT', '?replicas=1', (locks: Locks) => locks.acquire('a')],
  ['SELECT', '/9', (locks: Locks) => locks.acquire('a')],
  ['SCAN', '', (locks: Locks) => Array.fromAsync(locks.admin.list())],
])('a server that replies that it lacks %s is a permanent error', async (command, suffix, call) => {
  const { url } = closeAfterTest(await RedisServer.start('--rename-command', command, 'RENAMED'))
  const locks = closeAfterTest(connect(url + suffix, { requestTimeoutMs: 60_000 }))
  await expect(call(locks)).rejects.toMatchObject({
    code: 'INVALID_CONFIG',
    message: expect.stringContaining(`does not support ${command}`) as string,
  })
})
