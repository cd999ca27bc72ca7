/** Runs the manual's recipe for a changing set of jobs, on three replicas. */

import { stripTypeScriptTypes } from 'node:module'
import { runInThisContext } from 'node:vm'
import { expect, test } from 'vitest'
import type { ConnectOptions, JobContext } from '../../src/index.ts'
import { readSnippet } from '../../tools/docs/pages.ts'
import type { Process } from '../harness/helpers/world.ts'
import { createCluster } from './cluster.ts'
import { MINUTE, sleep } from './helpers.ts'

const code = readSnippet('tenant-jobs')
const recipe = runInThisContext(
  `(connect, bill, console) => { ${stripTypeScriptTypes(code.replace(/^import .*/, ''))}; return sync }`,
) as (...dependencies: unknown[]) => (zones: Map<string, string>) => Promise<unknown>

test('each tenant is billed once a night, while tenants come, move and go', async () => {
  const { createProcess, until, time, locks, warnings } = await createCluster()
  const bills: Record<string, string[]> = {}
  const invalid = new Set<string>()
  const replicas = [0, 1, 2].map(() => {
    let process: Process
    const connect = (_: string, options: ConnectOptions) => (process = createProcess(options)).locks
    const bill = (id: string, { scheduledAt }: JobContext) => {
      ;(bills[id] ??= []).push(scheduledAt.toISOString().slice(8, 13))
      return sleep(process.runtime, MINUTE)
    }
    return recipe(connect, bill, { error: ({ message }: Error) => invalid.add(message) })
  })
  /** The replicas notice a change 40 s after one another. */
  const publish = async (zones: Record<string, string>) => {
    const calls: Promise<unknown>[] = []
    for (const sync of replicas) {
      calls.push(sync(new Map(Object.entries(zones))))
      await time.advance(40_000)
    }
    await Promise.all(calls)
  }
  const lasting = { stays: 'UTC', typo: 'UTC', east: 'UTC', west: 'UTC' }
  await publish({ ...lasting, leaves: 'UTC' })
  await until(2, '02:00:30')
  await publish({ ...lasting, typo: 'Europe/Berln', west: 'America/New_York', joins: 'UTC' })
  await until(3, '00:00')
  await publish({ ...lasting, east: 'Asia/Tokyo', west: 'America/New_York', joins: 'UTC' })
  await until(4, '12:00')
  expect(bills).toEqual({
    stays: ['02T02', '03T02', '04T02'],
    typo: ['02T02', '03T02', '04T02'],
    east: ['02T02', '02T17', '03T17'],
    west: ['02T02', '03T07', '04T07'],
    leaves: ['02T02'],
    joins: ['03T02', '04T02'],
  })
  const listed = await Array.fromAsync(locks.admin.listJobs(), ({ name }) => name)
  expect(listed.toSorted()).toEqual(
    ['east', 'joins', 'stays', 'typo', 'west'].map((id) => `nightly/${id}`),
  )
  expect([[...invalid], warnings.filter((each) => each.startsWith('HOLDFAST'))]).toEqual([
    [expect.stringContaining('Europe/Berln')],
    [],
  ])
})
