/** Fault tests that must be invalid, because the worker is a mutant, or must have no verdict. */

import {
  cpSync,
  existsSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  writeFileSync,
  symlinkSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join, resolve } from 'node:path'
import { describe, expect, test, type TestContext } from 'vitest'
import { connect } from '../../../src/index.ts'
import type { Event } from '../../harness/history/history.ts'
import { etcd } from '../environments/etcd.ts'
import { file } from '../environments/file.ts'
import { redis } from '../environments/redis.ts'
import { type Environment, runTest } from '../fault-injection/run-test.ts'
import { toAnyEnvironment, verify, type VerifyOptions } from '../fault-injection/verify.ts'
import { exclusiveNames } from '../fault-injection/workloads.ts'
import { combineVerdicts, type TestResult } from '../report.ts'
import { expectValid } from './expect-valid.ts'

const WORKER = resolve('test/robustness/dist/worker.js')

/** `onTestFinished` of a test that runs beside others. Each test deletes its own files. */
type Finished = TestContext['onTestFinished']

function createTempDirectory(onTestFinished: Finished): string {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-mutant-'))
  onTestFinished(() => rmSync(directory, { recursive: true, force: true }))
  return directory
}

const silent: VerifyOptions['reporter'] = {
  onStart: () => {},
  onInjected: () => {},
  onEnd: () => {},
}

function optionsFor(worker: string, faults: readonly string[], injections: number) {
  const program = [process.execPath, '--no-warnings', worker]
  return {
    seed: 1,
    minutes: 0,
    isOneTestPerFault: false,
    faults,
    injections,
    program,
    reporter: silent,
  } as const
}

/** Copies the sources, with a bug in one file. Returns the path of the copy's worker. */
function buildMutantWorker(root: string, file: string, find: string, replace: string): string {
  for (const folder of ['src', 'test/harness', 'test/robustness'])
    cpSync(folder, join(root, folder), { recursive: true })
  writeFileSync(join(root, 'package.json'), '{ "type": "module" }')
  symlinkSync(resolve('node_modules'), join(root, 'node_modules'))
  const path = join(root, file)
  const text = readFileSync(path, 'utf8')
  expect(text.split(find), `${file} has it once: ${find}`).toHaveLength(2)
  writeFileSync(
    path,
    text.replace(find, () => replace),
  )
  return join(root, 'test/robustness/fault-injection/worker.ts')
}

describe.concurrent('on the file backend', () => {
  test.for([
    [
      'a fencing token that is a plain counter, and restarts when a queue has been empty',
      'src/queue/lock-table.ts',
      '= Math.max(this.#lastFencingToken + 1, wallMicros)',
      '= (queue.entries.at(-1)?.fencingToken ?? 0) + 1',
      'holder-frozen',
      'fencing-token-order',
    ],
    [
      'an exclusive holder that leaves room for another',
      'src/queue/lock-table.ts',
      'queue.heldWeight + next.weight > queue.capacity',
      'next.weight > queue.capacity',
      'holder-frozen',
      'exclusion',
    ],
    [
      'a client that releases a detached lease when it closes',
      'src/core/wait/waiter.ts',
      'if (!options.isDetached) lease.start()',
      'lease.start()',
      'acquirer-exits',
      'detached',
    ],
  ] as const)(
    'a mutant is caught: %s',
    async ([, path, find, replace, fault, checker], { onTestFinished }) => {
      const root = createTempDirectory(onTestFinished)
      const worker = buildMutantWorker(root, path, find, replace)
      // The last mutant also renews a detached lease, so one whose token is lost would never expire.
      const workloads = file.workloads.filter((workload) => workload !== 'detached')
      const environment = toAnyEnvironment({ ...file, workloads })
      const [caught] = await verify([environment], optionsFor(worker, [fault], 1))
      expect(caught!.verdict).toBe('invalid')
      expect(new Set(caught!.violations.map((violation) => violation.checker))).toContain(checker)
    },
  )

  test('a worker without progress violates liveness', async ({ onTestFinished }) => {
    const result = await runTest(
      { ...file, workloads: ['exclusive'] },
      {
        name: 'never-released',
        description: 'another client keeps every lock',
        async inject({ pool, deployment }) {
          const locks = connect(deployment.url, { ttl: '5m' })
          onTestFinished(() => locks.close())
          for (const name of exclusiveNames(pool.prefix)) await locks.acquire(name)
        },
      },
      { ...optionsFor(WORKER, [], 1), seconds: 0 },
    )
    expect(result.verdict).toBe('invalid')
    expect(result.violations).toContainEqual({
      checker: 'liveness',
      text: expect.stringContaining('the next grants') as string,
    })
  })
})

test('a client that only polls after a reconnect is caught', async ({ onTestFinished }) => {
  // Once a stream has failed, new watches receive no events.
  const worker = buildMutantWorker(
    createTempDirectory(onTestFinished),
    'src/backends/etcd/grpc/watches.ts',
    'if (this.#state !== failed) return\n',
    `if (this.#state !== failed) return
    const watch = this.watch.bind(this)
    this.watch = (range, handlers) => watch(range, { ...handlers, onEvents() {} })
    `,
  )
  // A busy machine can hide the bug once. The test ends as soon as it is caught.
  const [caught] = await verify([toAnyEnvironment(etcd)], optionsFor(worker, ['compacted'], 10))
  expect(caught!.violations).toContainEqual({
    checker: 'handover',
    text: expect.stringContaining('stayed slow after fault') as string,
  })
})

test('a client without the lock delay is caught', async ({ onTestFinished }) => {
  const worker = buildMutantWorker(
    createTempDirectory(onTestFinished),
    'src/core/wait/lock-delay.ts',
    'if (ageMs >= LOCK_DELAY_MS) return',
    'return',
  )
  // A machine that stalls for 2 s hides the bug once.
  const [caught] = await verify(
    [toAnyEnvironment(redis)],
    optionsFor(worker, ['restarted-empty'], 3),
  )
  expect(caught!.violations).toContainEqual({
    checker: 'lock-delay',
    text: expect.stringContaining('ms of a restart or promotion') as string,
  })
})

describe.concurrent('the verdict is unknown', () => {
  const environment: Environment = {
    name: 'nowhere',
    ttlMs: 1000,
    workloads: ['exclusive'],
    prerequisites: new Set(),
    faults: [],
    open: () => Promise.reject(new Error('a server did not start')),
  }
  const idle = {
    name: 'idle',
    description: 'nothing happens',
    inject: async () => {},
    hasEffect: () => false,
  }
  const options = { ...optionsFor(WORKER, [], 1), seconds: 0 }

  test('if the server does not start', async () => {
    const result = await runTest(environment, idle, options)
    expect(result).toMatchObject({ verdict: 'unknown', reason: 'a server did not start' })
    expect(combineVerdicts([result])).toBe('unknown')
  })

  test('and the failure message names the file with the history', async ({ onTestFinished }) => {
    const failure = await expectValid((saveHistory) =>
      runTest(environment, idle, { ...options, saveHistory }),
    ).catch(String)
    const [, path = ''] =
      /did not start \(the history is in (.+?\.ndjson)\)/.exec(failure ?? '') ?? []
    expect(existsSync(path)).toBe(true)
    onTestFinished(() => rmSync(dirname(path), { recursive: true }))
  })

  test('if a fault cannot be healed, and pending acquisitions are no violations', async ({
    onTestFinished,
  }) => {
    const url = `file:${join(createTempDirectory(onTestFinished), 'store')}`
    const deployment = {
      url,
      createEndpoint: async () => ({ url }),
      recover: async () => {},
      end: async () => {},
    }
    const saved: (readonly Event[])[] = []
    const saveHistory = (_: TestResult, events: readonly Event[]): void => void saved.push(events)
    const inject = (): Promise<void> => Promise.reject(new Error('the server did not come back'))
    const result = await runTest(
      { ...environment, open: async () => deployment },
      { ...idle, inject },
      { ...options, saveHistory },
    )
    expect(result).toMatchObject({
      verdict: 'unknown',
      reason: 'the server did not come back',
      violations: [],
    })
    const [healed] = saved[0]!.filter(({ kind }) => kind === 'healed')
    expect(
      saved[0]!.filter(({ kind, at }) => kind === 'invoked' && at < healed!.at).length,
    ).toBeGreaterThan(0)
  })

  test('if the fault has no effect, and the history is saved', async ({ onTestFinished }) => {
    const url = `file:${join(createTempDirectory(onTestFinished), 'store')}`
    const deployment = {
      url,
      createEndpoint: async () => ({ url }),
      recover: async () => {},
      end: async () => {},
    }
    const saved: (readonly Event[])[] = []
    const saveHistory = (_: TestResult, events: readonly Event[]): void => void saved.push(events)
    const result = await runTest({ ...environment, open: async () => deployment }, idle, {
      ...options,
      saveHistory,
    })
    expect(result).toMatchObject({ verdict: 'unknown', reason: 'the fault affected no process' })
    expect(saved).toHaveLength(1)
    expect(saved[0]!.filter(({ kind }) => kind === 'granted').length).toBe(result.stats.grants)
  })
})
