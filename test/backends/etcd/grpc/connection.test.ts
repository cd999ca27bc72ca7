/** The gRPC connection, against a scripted server that ends its streams in ways that etcd cannot. */

import { once } from 'node:events'
import { createServer, type ServerHttp2Stream } from 'node:http2'
import type { AddressInfo } from 'node:net'
import { expect, onTestFinished, test, vi } from 'vitest'
import { type Connection, openConnection } from '../../../../src/backends/etcd/grpc/connection.ts'
import { EtcdError, GRPC_STATUS } from '../../../../src/backends/etcd/grpc/errors.ts'
import { SimulatedTime } from '../../../../src/testing/simulated.ts'
import { HOSTILE_STRINGS, corruptBytes, pick } from '../../../harness/helpers/corruption.ts'
import { SEED, RUN_MULTIPLIER } from '../../../harness/helpers/settings.ts'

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

test.each([
  ['disk is 100% full', 'disk is 100% full'],
  ['caf%C3%A9 is 100%25 full', 'café is 100% full'],
])('the error text %s is reported as %s', async (text, message) => {
  const connection = await connectToScript((stream) => {
    stream.on('wantTrailers', () => stream.sendTrailers({ 'grpc-status': 8, 'grpc-message': text }))
    stream.end()
  })
  await expect(connection.call('Status', [{}])).rejects.toMatchObject({ grpcCode: 8, message })
})

const READ = { success: [{ requestRange: {} }] }

test.each([
  ['malformed bytes', 'Status', {}, '0a05'],
  ['no revision', 'Txn', READ, '10011a020a00'],
  ['too few responses', 'Txn', READ, '0a0218011001'],
  ['too many responses', 'Txn', READ, '0a02180110011a020a001a020a00'],
  ['a response of another type', 'Txn', READ, '0a02180110011a021200'],
  [
    'an empty nested response',
    'Txn',
    { success: [{ requestTxn: READ }] },
    '0a02180110011a0422021001',
  ],
  ['no lease ID', 'LeaseGrant', {}, '1807'],
] as const)('a response with %s leaves the outcome unknown', async (_, method, request, hex) => {
  const connection = await connectToScript((stream) => {
    stream.on('wantTrailers', () => stream.sendTrailers({ 'grpc-status': 0 }))
    stream.end(Buffer.concat([Buffer.of(0, 0, 0, 0, hex.length / 2), Buffer.from(hex, 'hex')]))
  })
  await expect(connection.call(method, [request])).rejects.toMatchObject({
    grpcCode: GRPC_STATUS.unavailable,
  })
})

test('damaged frames and trailers fail only their own call or watch', async () => {
  const { random } = new SimulatedTime(SEED).runtime()
  const headerTexts = HOSTILE_STRINGS.filter((text) => /^[ -~]*$/.test(text))
  const connection = await connectToScript((stream) => {
    const trailers = {
      'grpc-status': pick(random, ['0', '2', '14', pick(random, headerTexts)]),
      'grpc-message': pick(random, headerTexts),
    }
    stream.on('wantTrailers', () => stream.sendTrailers(trailers))
    const bytes = corruptBytes(Buffer.concat([RESPONSE, RESPONSE]), random)
    const cut = Math.floor(random() * bytes.length)
    stream.write(bytes.subarray(0, cut), () => stream.end(bytes.subarray(cut)))
  })
  for (let run = 0; run < 200 * RUN_MULTIPLIER; run += 1) {
    const watch = connection.watch(() => {})
    await connection
      .call('LeaseKeepAlive', [{}, {}])
      .catch((error: unknown) => expect(error).toBeInstanceOf(EtcdError))
    watch.end()
    await watch.ended
  }
})
