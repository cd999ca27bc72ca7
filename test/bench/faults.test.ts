/** `npm run compare`: its analysis of a round, and the pages that it generates. */

import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { connect, createServer } from 'node:net'
import { expect, test, vi } from 'vitest'
import { analyzeRound, type Round } from '../../bench/faults/analyze-round.ts'
import { FAULTS } from '../../bench/faults/faults.ts'
import { LOCKS } from '../../bench/faults/locks.ts'
import { cellName, formatCell, renderPages, readResults } from '../../bench/faults/page.ts'
import { type Fence, Resource } from '../../bench/faults/resource.ts'
import { TcpProxy } from '../harness/proxies/tcp-proxy.ts'

function write(
  resource: Resource,
  process: string,
  [checkStartedAt, sentAt]: readonly [number, number],
  fence?: Fence,
): void {
  resource.receive(process, { kind: 'check', startedAt: checkStartedAt, hasPassed: true })
  resource.receive(process, { kind: 'write', checkStartedAt, sentAt, isSlow: false, fence })
}

/** A acquires at 0 and writes, and B takes over at 100 and writes. */
function takeOver(fenceOfA?: Fence, fenceOfB?: Fence): Resource {
  const resource = new Resource()
  resource.receive('A', { kind: 'grant', at: 0 })
  write(resource, 'A', [0, 40], fenceOfA)
  resource.receive('B', { kind: 'grant', at: 100 })
  write(resource, 'B', [100, 140], fenceOfB)
  return resource
}

test('no write is stale if nobody takes over', () => {
  const resource = new Resource()
  resource.receive('A', { kind: 'grant', at: 0 })
  write(resource, 'A', [0, 40])
  expect(analyzeRound(resource, false)).toMatchObject({ inProgress: 0, data: 'no takeover' })
})

test('a stale write counts against the check only if the check began after the takeover', () => {
  const resource = takeOver()
  write(resource, 'A', [90, 150])
  expect(analyzeRound(resource, false)).toMatchObject({ afterWrongCheck: 0, inProgress: 1 })
  write(resource, 'A', [160, 200])
  write(resource, 'A', [210, 250])
  expect(analyzeRound(resource, false)).toMatchObject({
    afterWrongCheck: 2,
    inProgress: 1,
    isUndetected: true,
  })
  resource.receive('A', { kind: 'check', startedAt: 260, hasPassed: false })
  expect(analyzeRound(resource, false).isUndetected).toBe(false)
})

const token = (token: number, rule: 'at least' | 'higher'): Fence => ({
  kind: 'token',
  token,
  rule,
})

test.each([
  ['overwritten', 'without fencing', undefined, undefined],
  ['correct', 'with a higher token', token(3, 'at least'), token(4, 'at least')],
  ['locked out', 'with a counter that restarts', token(3, 'higher'), token(1, 'higher')],
  ['overwritten', 'with a repeated token that passes', token(3, 'at least'), token(3, 'at least')],
  ['locked out', 'with a repeated token that fails', token(3, 'higher'), token(3, 'higher')],
])('the outcome of a slow write is "%s" %s', (data, _, fenceOfA, fenceOfB) => {
  const resource = takeOver(fenceOfA, fenceOfB)
  write(resource, 'A', [0, 150], fenceOfA)
  expect(analyzeRound(resource, false).data).toBe(data)
})

test('a holder may write again with its own token, even if others need a higher one', () => {
  const resource = takeOver(token(3, 'higher'), token(4, 'higher'))
  write(resource, 'B', [150, 190], token(4, 'higher'))
  expect(resource.writes.map(({ isAccepted }) => isAccepted)).toEqual([true, true, true])
})

test("a write to the lock's server is not stale just because its reply is late", () => {
  const accepted: Fence = { kind: 'server', isAccepted: true }
  const resource = takeOver(accepted, accepted)
  write(resource, 'A', [50, 90], accepted)
  write(resource, 'A', [0, 150], { kind: 'server', isAccepted: false })
  expect(analyzeRound(resource, false)).toMatchObject({ inProgress: 1, data: 'correct' })
})

test('a cell shows the range of its counts, and its worst outcome', () => {
  const round = (afterWrongCheck: number, data: Round['data']): Round => ({
    afterWrongCheck,
    inProgress: 1,
    isUndetected: false,
    hasCrashed: false,
    data,
  })
  const rounds = [round(0, 'no takeover'), round(17, 'overwritten'), round(5, 'correct')]
  expect(formatCell('cell', rounds)).toBe(
    'cell: overwritten in 1 of 3 (after a wrong check: 0–17; in progress: 1)',
  )
})

test('every stored result belongs to a current lock and fault', () => {
  const names = Object.keys(LOCKS).flatMap((lock) =>
    Object.keys(FAULTS).map((fault) => cellName(lock, fault)),
  )
  expect(Object.keys(readResults().cells).filter((name) => !names.includes(name))).toEqual([])
})

test('a request is late: it arrives after its connection has broken, and after the request that followed', async () => {
  const arrived: string[] = []
  const server = createServer((socket) =>
    socket.on('data', (bytes) => {
      arrived.push(String(bytes))
      socket.write('answer')
    }),
  )
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const proxy = await TcpProxy.start((server.address() as { port: number }).port)
  proxy.resetWhen = (text) => text === 'first'
  const client = connect(proxy.port, '127.0.0.1')
  client.write('first')
  expect(await once(client, 'error')).toMatchObject([{ code: 'ECONNRESET' }])
  const next = connect(proxy.port, '127.0.0.1')
  next.write('second')
  await once(next, 'data')
  expect(arrived).toEqual(['second'])
  proxy.heal()
  await vi.waitFor(() => expect(arrived).toEqual(['second', 'first']), 30_000)
  next.destroy()
  await proxy.end()
  // All connections have ended, also that of the late request.
  await once(server.close(), 'close')
})

test('the documents have the stored results; npm run compare -- --keep writes both', () => {
  for (const [path, text] of renderPages(readResults()))
    expect(readFileSync(path, 'utf8')).toBe(text)
})
