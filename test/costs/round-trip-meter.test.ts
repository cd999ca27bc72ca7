/** The meter behind the budgets of round trips. */

import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { expect, onTestFinished, test } from 'vitest'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { RoundTripMeter } from '../harness/proxies/round-trip-meter.ts'

const HTTP2_PING = Buffer.from([0, 0, 8, 6, 0, 0, 0, 0, 0, ...Buffer.from('12345678')])

/** Connects two clients to a server that echoes everything but `silence`, and counts from then. */
async function setUp() {
  const server = createServer((socket) =>
    socket.on('data', (bytes) => String(bytes) !== 'silence' && socket.write(bytes)),
  )
  await once(closeAfterTest(server).listen(0, '127.0.0.1'), 'listening')
  const { port } = server.address() as AddressInfo
  const meter = closeAfterTest(await RoundTripMeter.start(`tcp://127.0.0.1:${port}`))
  const openClient = async (): Promise<Socket> => {
    const client = connect(Number(new URL(meter.url).port), '127.0.0.1')
    onTestFinished(() => void client.destroy())
    await ask(client)
    return client
  }
  const clients = [await openClient(), await openClient()] as const
  const before = meter.roundTrips
  return { meter, clients, count: () => meter.roundTrips - before }
}

async function ask(client: Socket, request: Buffer | string = 'request'): Promise<void> {
  client.write(request)
  await once(client, 'data')
}

test('requests that wait for each other count one each, on any connection', async () => {
  const { clients, count } = await setUp()
  for (const client of [...clients, ...clients, clients[1]]) await ask(client)
  expect(count()).toBe(5)
})

test('concurrent requests count once', async () => {
  const { clients, count } = await setUp()
  await Promise.all(clients.map((client) => ask(client)))
  expect(count()).toBe(1)
})

test('a message without a reply does not count', async () => {
  const { meter, clients, count } = await setUp()
  clients[0].write('silence')
  await meter.waitUntilIdle()
  await ask(clients[1])
  expect(count()).toBe(1)
})

test('a ping of HTTP/2 does not count, unless a request comes with it', async () => {
  const { clients, count } = await setUp()
  await ask(clients[0], HTTP2_PING)
  expect(count()).toBe(0)
  await ask(clients[0], Buffer.concat([HTTP2_PING, Buffer.from('request')]))
  expect(count()).toBe(1)
})
