/** The gRPC connection, against a scripted server that ends its streams in ways that etcd cannot. */
import { once } from 'node:events'
import type { ServerHttp2Stream } from 'node:http2'
import { createServer } from 'node:http2'
import type { AddressInfo } from 'node:net'
import { expect, onTestFinished, test, vi } from 'vitest'
import type { Connection } from '../../../src/backends/etcd/connection.ts'
import { openConnection } from '../../../src/backends/etcd/connection.ts'
import { GRPC_STATUS } from '../../../src/backends/etcd/errors.ts'

/** A gRPC frame with a `LeaseKeepAliveResponse` whose TTL is 7. */
const RESPONSE = Buffer.from('00000000021807', 'hex')

async function connectToScript(respond: (stream: ServerHttp2Stream) => void): Promise<Connection> {
  const server = createServer().listen(0, '127.0.0.1')
  server.on('stream', (stream: ServerHttp2Stream) => {
    // The end of the test resets streams that are still open.
    stream.on('error', () => {}).resume()
    stream.respond({ ':status': 200 }, { waitForTrailers: true })
    respond(stream)
  })
  await once(server, 'listening')
  const closing = new AbortController()
  onTestFinished(() => {
    closing.abort()
    server.close()
  })
  const { port } = server.address() as AddressInfo
  return openConnection(`http://127.0.0.1:${port}`, {}, () => {}, closing.signal)
}

test('a call resolves with its last response, without waiting for the trailers', async () => {
  const connection = await connectToScript((stream) => stream.write(RESPONSE))
  expect(await connection.call('LeaseKeepAlive', [{}])).toMatchObject([{ ttl: 7 }])
})

test.each([
  [GRPC_STATUS.unavailable, GRPC_STATUS.unavailable],
  [0, GRPC_STATUS.internal],
])('a call that ends with status %i before its last response rejects', async (status, grpcCode) => {
  const connection = await connectToScript((stream) => {
    stream.on('wantTrailers', () => stream.sendTrailers({ 'grpc-status': status }))
    stream.end(Buffer.concat([RESPONSE, RESPONSE.subarray(0, -1)]))
  })
  await expect(connection.call('LeaseKeepAlive', [{}, {}])).rejects.toMatchObject({ grpcCode })
})

test('a large response is copied once, and not once for each chunk', async () => {
  // A response with an unknown field of 2 MiB, between two small frames.
  const large = Buffer.concat([Buffer.from('00002000057a80808001', 'hex'), Buffer.alloc(2 ** 21)])
  const frames = Buffer.concat([RESPONSE, large, RESPONSE])
  const connection = await connectToScript((stream) => stream.write(frames))
  const concat = vi.spyOn(Buffer, 'concat')
  onTestFinished(() => concat.mockRestore())
  const responses = await connection.call('LeaseKeepAlive', [{}, {}, {}])
  expect(responses).toMatchObject([{ ttl: 7 }, { ttl: 0 }, { ttl: 7 }])
  const copiedBytes = concat.mock.results.map(({ value }) => (value as Buffer).length)
  expect(copiedBytes.reduce((sum, length) => sum + length, 0)).toBeLessThan(2 * frames.length)
})

test('the server may send a megabyte without waiting for a window update', async () => {
  const windows: (number | undefined)[] = []
  const connection = await connectToScript((stream) => {
    const { state, remoteSettings } = stream.session!
    windows.push(state.remoteWindowSize, remoteSettings.initialWindowSize)
    stream.write(RESPONSE)
  })
  await connection.call('LeaseKeepAlive', [{}])
  for (const bytes of windows) expect(bytes).toBeGreaterThan(2 ** 20)
})
