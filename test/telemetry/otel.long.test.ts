import { SpanStatusCode } from '@opentelemetry/api'
import { AlwaysOffSampler, type ReadableSpan } from '@opentelemetry/sdk-trace'
import { expect, onTestFinished, test, vi } from 'vitest'
import { MAX_CAPACITY } from '../../src/contract.ts'
import { instrument } from '../../src/telemetry/otel.ts'
import { trackOutcome, collectWarnings, createWorld } from '../harness/helpers/world.ts'
import { inSpan, recordSpans } from './spans.ts'

const getId = (span: ReadableSpan | undefined): string | undefined => span?.spanContext().spanId
const getWaits = (spans: ReadableSpan[]): ReadableSpan[] =>
  spans.filter(({ name }) => name === 'holdfast.wait')
const getLinkedIds = (span: ReadableSpan | undefined): string[] | undefined =>
  span?.links.map(({ context }) => context.spanId)

/** Describes each span as `parent > name outcome`, in the order in which the spans ended. */
function describeSpans(spans: ReadableSpan[]): string[] {
  return spans.map(({ name, attributes, parentSpanContext }) => {
    const parent = spans.find((span) => getId(span) === parentSpanContext?.spanId)
    return `${parent?.name ?? ''} > ${name} ${(attributes['holdfast.lock.outcome'] as string | undefined) ?? ''}`.trim()
  })
}

test('run has a wait span and a hold span, which is the parent of the work', async () => {
  const spans = recordSpans()
  const { locks } = createWorld()
  const token = await inSpan('request', () =>
    locks.run('order:1', (lease) => inSpan('query', () => lease.fencingToken)),
  )
  expect(describeSpans(spans)).toEqual([
    'request > holdfast.wait acquired',
    'holdfast.hold > query',
    'request > holdfast.hold released',
    '> request',
  ])
  const attributes = {
    'holdfast.lock.name': 'order:1',
    'holdfast.lock.kind': 'lock',
    'holdfast.lock.mode': 'exclusive',
    'holdfast.lock.fencing_token': String(token),
  }
  expect(spans[0]?.attributes).toMatchObject({ ...attributes, 'holdfast.lock.waited': false })
  expect(spans[2]?.attributes).toMatchObject(attributes)
})

test('a waiter links to the first holder and to the one that took most of its wait', async () => {
  const spans = recordSpans()
  const { time, locks, peer, calls } = createWorld()
  const first = await peer.locks.acquire('a')
  const second = peer.locks.acquire('a')
  await time.advance(1)
  const waiter = locks.acquire('a')
  await time.advance(10)
  await first.release()
  const slow = await time.runUntilSettled(second)
  await time.advance(4000)
  await slow.release()
  await time.runUntilSettled(waiter)
  const [firstWait, secondWait, ownWait] = getWaits(spans)
  expect(getLinkedIds(ownWait)).toEqual([getId(firstWait), getId(secondWait)])
  expect(ownWait?.links[1]?.attributes).toEqual({
    'holdfast.lock.name': 'a',
    'holdfast.lock.fencing_token': String(slow.fencingToken),
  })
  const countReads = (): number => calls.filter((op) => op === 'inspect').length
  expect(countReads()).toBeLessThanOrEqual(9)
  await (await waiter).release()
  const readCount = countReads()
  await time.advance(60_000)
  expect(countReads()).toBe(readCount)
})

test('a try, a timeout and a local waiter link to the holder; only the timeout is an error', async () => {
  const spans = recordSpans()
  const { time, locks, peer } = createWorld({ waiterSlotsPerName: 1 })
  await peer.locks.acquire('a', { detached: true, ttl: '1m' })
  await locks.tryAcquire('a')
  trackOutcome(locks.acquire('a', { wait: '2s' }))
  const cancellation = new AbortController()
  trackOutcome(locks.acquire('a', { signal: cancellation.signal }))
  await time.advance(1000)
  cancellation.abort()
  await time.advance(2000)
  const [holder, ...blocked] = spans
  expect(holder?.attributes['holdfast.lock.detached']).toBe(true)
  expect(
    blocked.map((span) => [
      span.attributes['holdfast.lock.outcome'],
      span.status.code,
      getLinkedIds(span),
    ]),
  ).toEqual([
    ['busy', SpanStatusCode.UNSET, [getId(holder)]],
    ['aborted', SpanStatusCode.UNSET, [getId(holder)]],
    ['timeout', SpanStatusCode.ERROR, [getId(holder)]],
  ])
})

test('waiters share their look-ups of the holder, and a shed call is an error', async () => {
  const spans = recordSpans()
  const { time, locks, peer, calls } = createWorld({ wait: 500, maxWaiters: 100 })
  await peer.locks.acquire('a')
  for (let index = 0; index <= 100; index += 1) {
    trackOutcome(locks.acquire('a'))
    await time.advance(3)
  }
  await time.advance(600)
  const [holder, shed, ...blocked] = spans
  expect(shed?.attributes['holdfast.lock.outcome']).toBe('shed')
  expect(shed?.status.code).toBe(SpanStatusCode.ERROR)
  expect(blocked.map(getLinkedIds)).toEqual(Array.from({ length: 100 }, () => [getId(holder)]))
  expect(calls.filter((op) => op === 'inspect').length).toBeLessThanOrEqual(9)
})

test('the hold span ends with the loss, once', async () => {
  const spans = recordSpans()
  const { time, locks, peer } = createWorld()
  const lease = await locks.acquire('a')
  await peer.locks.admin.forceRelease('a', lease.fencingToken)
  await time.advance(20_000)
  expect(describeSpans(spans)).toEqual([
    '> holdfast.wait acquired',
    'holdfast.wait > holdfast.hold lost',
  ])
  await lease.release()
  expect(spans).toHaveLength(2)
  expect(spans[1]?.status.code).toBe(SpanStatusCode.ERROR)
  expect(spans[1]?.attributes['holdfast.lock.loss_reason']).toBe('force-released')
})

test('a multi-lock has one pair of spans, which a caller of any of its names links to', async () => {
  const spans = recordSpans()
  const { time, locks, peer } = createWorld()
  const names = ['a', 'b', 'c', 'd', 'e']
  await time.runUntilSettled(
    inSpan('request', () => locks.run(names, () => peer.locks.tryAcquire('d'))),
  )
  expect(describeSpans(spans)).toEqual([
    'request > holdfast.wait acquired',
    'holdfast.hold > holdfast.wait busy',
    'request > holdfast.hold released',
    '> request',
  ])
  expect(spans[2]?.attributes['holdfast.lock.names']).toEqual(names)
  expect(spans[2]?.attributes['holdfast.lock.fencing_tokens']).toHaveLength(5)
  expect(getLinkedIds(spans[1])).toEqual([getId(spans[0])])
})

test('the work of a job is a child of its hold span, and that of a campaign is not', async () => {
  const spans = recordSpans()
  const { time, locks } = createWorld()
  const job = locks.job('report', { cron: '@daily' }, () => inSpan('job', () => {}))
  await time.runUntilSettled(job.run())
  const candidate = locks
    .election('leader')
    .campaign({ onStartedLeading: () => inSpan('lead', () => {}) })
  await time.advance(100)
  await time.runUntilSettled(candidate.stop())
  const pair = ['> holdfast.wait acquired', 'holdfast.wait > holdfast.hold released']
  expect(describeSpans(spans)).toEqual([
    pair[0],
    'holdfast.hold > job',
    pair[1],
    pair[0],
    '> lead',
    pair[1],
  ])
})

test.for([
  42,
  { toString: 1 },
  '\u001B[2J',
  `00-${'0'.repeat(32)}-${'1'.repeat(16)}-01`,
  `00-${'1'.repeat(32)}-${'1'.repeat(16)}-01\n`,
])('the invalid traceparent %j is ignored', async (traceparent) => {
  const spans = recordSpans()
  const { time, locks, sharedBackend } = createWorld()
  const request = {
    name: 'lock:a',
    ownerToken: 'x'.repeat(22),
    weight: MAX_CAPACITY,
    capacity: MAX_CAPACITY,
    ttlMs: 1000,
    waiterTtlMs: 1000,
    blocking: false,
    metadata: JSON.stringify({ traceparent }),
  }
  await sharedBackend.execute([{ op: 'acquire', request }])[0]
  expect(await locks.tryAcquire('a')).toBeUndefined()
  await time.runUntilSettled(locks.acquire('a'))
  expect(spans.map(getLinkedIds)).toEqual([[], []])
})

test.for(['not sampled', 'spans: false'])(
  '%s: no trace context is stored or read',
  async (reason) => {
    const spans = recordSpans(reason === 'not sampled' ? new AlwaysOffSampler() : undefined)
    if (reason === 'spans: false') onTestFinished(instrument({ spans: false }))
    const { time, locks, peer, calls, sharedBackend } = createWorld()
    await peer.locks.acquire('a')
    trackOutcome(locks.acquire('a'))
    await time.advance(500)
    const snapshot = await sharedBackend.execute([{ op: 'inspect', name: 'lock:a' }])[0]
    expect(snapshot?.waiters).toHaveLength(1)
    expect(JSON.stringify(snapshot)).not.toContain('traceparent')
    expect(calls).not.toContain('inspect')
    expect(spans).toEqual([])
  },
)

test('a tracer that throws at the start of a span does not affect the lock', async () => {
  const sampler = new AlwaysOffSampler()
  vi.spyOn(sampler, 'shouldSample').mockImplementation(() => {
    throw new Error('the sampler is broken')
  })
  recordSpans(sampler)
  const warnings = collectWarnings()
  expect(await createWorld().locks.run('a', () => 'result')).toBe('result')
  expect(warnings).toEqual([expect.stringMatching(/TRACING_FAILED: .*the sampler is broken/)])
})

test('a span processor that throws does not affect the lock', async () => {
  vi.spyOn(recordSpans(), 'push').mockImplementation(() => {
    throw new Error('the processor is broken')
  })
  const emitWarning = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
  onTestFinished(() => emitWarning.mockRestore())
  const { locks, isFree } = createWorld()
  expect(await locks.run('a', () => 'result')).toBe('result')
  expect(emitWarning.mock.calls[0]?.[1]).toMatchObject({ code: 'HOLDFAST_TRACING_FAILED' })
  expect(await isFree('a')).toBe(true)
})
