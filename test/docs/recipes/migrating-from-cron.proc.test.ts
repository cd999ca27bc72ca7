/** Runs the snippets that replace another scheduler as two replicas, on fake timers. */

import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { Injectable } from '@nestjs/common'
import { NestFactory } from '@nestjs/core'
import { afterEach, expect, test, vi } from 'vitest'
import { Locks, connect } from '../../../src/index.ts'
import { memoryBackend } from '../../../src/testing/index.ts'
import { readSnippet } from '../../../tools/docs/pages.ts'
import { Host } from '../../harness/helpers/host.ts'
import { readAsJavaScript, runModule } from './helpers/run-module.ts'

const AT_THREE_IN_BERLIN = ['2027-01-02T02:00', '2027-01-03T02:00']

afterEach(() => void vi.useRealTimers())

/** Deploys two replicas at noon on Friday, 1 January, and returns the times of their runs. */
async function recordRuns(
  days: number,
  startReplica: (locks: Locks, download: () => void) => unknown,
): Promise<string[]> {
  vi.useFakeTimers({ now: new Date('2027-01-01T12:00Z') })
  const runs: string[] = []
  const backend = memoryBackend()
  const clients = [connect(backend), connect(backend)]
  for (const locks of clients)
    await startReplica(locks, () => runs.push(new Date().toISOString().slice(0, 16)))
  await vi.advanceTimersByTimeAsync(days * 24 * 3_600_000)
  await Promise.all(clients.map((locks) => locks.close()))
  return runs
}

test('the job from node-cron runs once each night, and not at the deploy', async () => {
  const code = readAsJavaScript('from-node-cron')
  const runs = await recordRuns(2, (locks, download) =>
    runModule(code, { connect: () => locks, download, process: { once() {} } }),
  )
  expect(runs).toEqual(AT_THREE_IN_BERLIN)
})

test('the job from @Cron() runs once each night, and not at the deploy', async () => {
  const host = new Host('nest')
  host.compile(`${readSnippet('from-nestjs-schedule')}
    const providers = [Prices, { provide: Locks, useValue: locks }]
    await NestFactory.createApplicationContext({ module: class {}, providers }, { logger: false })`)
  const program = readFileSync(join(host.home, 'program.mjs'), 'utf8')
  const runs = await recordRuns(2, (locks, download) =>
    runModule(program, { Injectable, NestFactory, Locks, locks, download }),
  )
  expect(runs).toEqual(AT_THREE_IN_BERLIN)
})

test('the expression from AWS is refused, and its replacement runs on Mondays', async () => {
  const record = (cron: string): Promise<string[]> =>
    recordRuns(4, (locks, download) => locks.job('prices', { cron }, download).start())
  expect(await record('0 9 * * MON')).toEqual(['2027-01-04T09:00'])
  await expect(record('0 9 ? * 2 *')).rejects.toThrow('replace ? with *')
})

test.for<[id: string, runs: string[]]>([
  ['job-on-demand', ['2027-01-01T12:00', '2027-01-01T12:00']],
  ['job-delayed-start', ['2027-01-02T00:00']],
  ['job-switched-off', []],
])('%s skips the occurrence right after the deploy', async ([id, expected]) => {
  const code = readSnippet(id)
  const runs = await recordRuns(0.75, (locks, work) => {
    // It is due 10 s after the deploy, and 10 s after midnight.
    const job = locks.job('prices', { cron: '10 0 0/12 * * *' }, work)
    return runModule(code, { locks, job, work, isEnabled: false })
  })
  expect(runs).toEqual(expected)
})
