import { describe, expect, onTestFinished, test } from 'vitest'
import { BackendError } from '../../src/errors/errors.ts'
import type { Candidate } from '../../src/index.ts'
import { createWorld, type Process, type World } from '../harness/helpers/world.ts'
import { createPrometheusExporter, EXPORTERS, omitZeros } from './exporters.ts'

function campaign({ time }: World, { locks }: Process, name: string): Candidate {
  const candidate = locks.election(name).campaign({ ttl: '15s', onStartedLeading: () => {} })
  onTestFinished(() => time.runUntilSettled(candidate.stop()))
  return candidate
}

describe.each(EXPORTERS)('%s', (_, createExporter) => {
  test('a standby reports 0, a leader 1, and an election without a campaign nothing', async () => {
    const { instrument, read } = createExporter()
    instrument()
    const world = createWorld()
    const term = await world.peer.locks.election('outbox:eu').acquire()
    await world.peer.locks.election('migration').acquire()
    const candidate = campaign(world, world, 'outbox:eu')
    campaign(world, world, 'outbox:us')
    await world.time.advance(1000)
    expect(await read('leader.status')).toEqual({ 'outbox:eu': 0, 'outbox:us': 1 })
    await term.release()
    await world.time.advance(1000)
    expect(await read('leader.status')).toEqual({ 'outbox:eu': 1, 'outbox:us': 1 })
    await world.time.runUntilSettled(candidate.stop())
    expect(omitZeros(await read('leader.status'))).toEqual({ 'outbox:us': 1 })
  })

  test('a leader whose lease has expired reports 0 before any timer has run', async () => {
    const { instrument, read } = createExporter()
    instrument()
    const world = createWorld()
    campaign(world, world, 'outbox')
    await world.time.advance(1000)
    expect(await read('leader.status')).toEqual({ outbox: 1 })
    world.runtime.pause()
    await world.time.advance(20_000)
    expect(await read('leader.status')).toEqual({ outbox: 0 })
    world.runtime.resume()
  })

  test('a leader counts once, after a late instrument(), a hot reload and beside a second client', async () => {
    const { instrument, read } = createExporter()
    const world = createWorld()
    campaign(world, world, 'outbox')
    await world.time.advance(1000)
    instrument()
    expect(await read('leader.status')).toEqual({ outbox: 1 })
    instrument()
    campaign(world, world, 'outbox')
    await world.time.advance(1000)
    expect(await read('leader.status')).toEqual({ outbox: 1 })
    const standby = campaign(world, world.peer, 'outbox')
    await world.time.advance(1000)
    expect(await read('leader.status')).toEqual({ outbox: 1 })
    await world.time.runUntilSettled(standby.stop())
    expect(await read('leader.status')).toEqual({ outbox: 1 })
  })

  test('a campaign that has failed before the first collection reports 0', async () => {
    const { instrument, read } = createExporter()
    instrument()
    const fail = new BackendError('PERMISSION_DENIED', 'no access')
    const world = createWorld({ plan: () => ({ fail }) })
    const { done } = campaign(world, world, 'outbox')
    await expect(world.time.runUntilSettled(done)).rejects.toThrow('no access')
    expect(await read('leader.status')).toEqual({ outbox: 0 })
  })
})

test('a thousand elections are reported, leaders first, and stopped ones make room', async () => {
  const { instrument, read } = createPrometheusExporter()
  instrument()
  const world = createWorld()
  await world.peer.locks.election('standby').acquire()
  campaign(world, world, 'standby')
  const candidates = Array.from({ length: 1005 }, (_, id) => campaign(world, world, `tenant:${id}`))
  await world.time.advance(1000)
  expect(Object.values(await read('leader.status'))).toEqual(Array.from({ length: 1000 }, () => 1))
  await world.time.runUntilSettled(Promise.all(candidates.map((each) => each.stop())))
  expect(await read('leader.status')).toEqual({ standby: 0 })
})
