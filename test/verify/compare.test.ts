/** `npm run compare`: its analysis of a round, and the pages that it generates. */
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { connect, createServer } from 'node:net'
import { expect, test, vi } from 'vitest'
import type { Event } from '../../harness/history/history.ts'
import { analyzeRound } from '../../verify/comparison/cell.ts'
import { formatCell, renderPages, readResults } from '../../verify/comparison/page.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'

const all = { mode: 'exclusive', weight: 1, capacity: 1, fencingToken: 0 } as const
const of = (hold: string, at: number): { process: string; hold: string; at: number } => ({
  process: hold[0]!,
  hold,
  at,
})
const grant = (hold: string, at: number): Event => ({
  kind: 'granted',
  ...of(hold, at),
  ...all,
  name: 'job',
  until: 1e9,
})
const write = (hold: string, at: number): Event => ({
  ...{ kind: 'access', ...of(hold, at), ...all },
  ...{ register: 'job', op: 'write', accepted: true, version: 1 },
})

test('two holders overlap if the first writes after the second has started', () => {
  const inTurn = [
    grant('A1', 0),
    write('A1', 10),
    write('A1', 60),
    grant('B1', 100),
    write('B1', 110),
  ]
  expect(analyzeRound(inTurn, 20, 120)).toMatchObject({ overlapMs: 0, idleMs: 50 })
  const { timeline, ...round } = analyzeRound(
    [
      ...inTurn,
      write('A1', 115),
      { kind: 'lost', ...of('A1', 118), by: 'check', reason: 'notified' },
    ],
    20,
    120,
  )
  expect(round).toMatchObject({ overlapMs: 5, isNotified: true })
  expect(timeline.join('\n')).toMatch(/^A .*█[^]*^B .*█[^]* A +writes "job"/m)
})

test.each([
  ['ok', [0, 0], true],
  ['overlap, 0.9 s', [0, 300, 900], true],
  ['overlap, undetected', [0, 900], false],
])('a cell says "%s" for overlaps of %j ms if isNotified is %j', (text, durations, isNotified) => {
  const rounds = durations.map((overlapMs) => ({
    overlapMs,
    isNotified,
    hasCrashed: false,
    idleMs: 100,
    timeline: [],
  }))
  expect(formatCell('cell', rounds)).toBe(`cell: ${text}; idle for 0.1 s`)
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
