/** Trials with a planted mistake, and one that proves nothing. `test/verify` has those that hold. */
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
import { describe, expect, test } from 'vitest'
import type { TestContext } from 'vitest'
import { connect } from '../../src/index.ts'
import type { Event } from '../../harness/history/history.ts'
import type { Trial } from '../../verify/report.ts'
import { verdictOf } from '../../verify/report.ts'
import { etcd } from '../../verify/environments/etcd.ts'
import { file } from '../../verify/environments/file.ts'
import type { Arena } from '../../verify/torture/trial.ts'
import { trial } from '../../verify/torture/trial.ts'
import type { VerifyOptions } from '../../verify/torture/verify.ts'
import { any, verify } from '../../verify/torture/verify.ts'
import { exclusiveNames } from '../../verify/torture/workloads.ts'
import { expectHeld } from './expect-held.ts'
import { STRIP_TYPES } from '../helpers/strip-types.ts'

const WORKER = resolve('verify/dist/worker.js')

/** `onTestFinished` of a test that runs beside others. Each test deletes its own files. */
type Finished = TestContext['onTestFinished']

function scratch(onTestFinished: Finished): string {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-torture-'))
  onTestFinished(() => rmSync(directory, { recursive: true, force: true }))
  return directory
}

const silent: VerifyOptions['tell'] = { begins: () => {}, struck: () => {}, ended: () => {} }

function optionsFor(worker: string, faults: readonly string[], strikes: number) {
  const program = [process.execPath, '--no-warnings', ...STRIP_TYPES, worker]
  return { seed: 1, minutes: 0, each: false, faults, strikes, program, tell: silent } as const
}

/** Copies the sources, with a mistake in one file. Returns the path of the copy's worker. */
function workerWithMistake(root: string, file: string, find: string, replace: string): string {
  for (const folder of ['src', 'harness', 'verify'])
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
  return join(root, 'verify/torture/worker.ts')
}

describe.concurrent('at the embedded store', () => {
  test.for([
    [
      'a fence that is a plain counter, and begins anew when a queue has been empty',
      'src/backends/engine/lock-table.ts',
      '= Math.max(this.#lastFencingToken + 1, wallMicros)',
      '= (queue.entries.at(-1)?.fencingToken ?? 0) + 1',
      'holder-frozen',
      'fencing-token-order',
    ],
    [
      'an exclusive holder that leaves room for another',
      'src/backends/engine/lock-table.ts',
      'queue.heldWeight + next.weight > queue.capacity',
      'next.weight > queue.capacity',
      'holder-frozen',
      'exclusion',
    ],
    [
      'a client that releases a detached lease when it closes',
      'src/core/wait/acquire-attempt.ts',
      'if (!options.isDetached) lease.start()',
      'lease.start()',
      'acquirer-exits',
      'detached',
    ],
  ] as const)(
    'a planted mistake is caught: %s',
    async ([, path, find, replace, fault, checker], { onTestFinished }) => {
      const root = scratch(onTestFinished)
      const worker = workerWithMistake(root, path, find, replace)
      const [caught] = await verify([any(file)], optionsFor(worker, [fault], 1))
      expect(caught!.verdict).toBe('violated')
      expect(new Set(caught!.violations.map((each) => each.checker))).toContain(checker)
    },
  )

  test('a worker without progress violates liveness', async ({ onTestFinished }) => {
    const result = await trial(
      { ...file, workloads: ['exclusive'] },
      {
        name: 'never-released',
        about: 'another client keeps every lock',
        async strike({ workers, place }) {
          const locks = connect(place.url, { ttl: '5m' })
          onTestFinished(() => locks.close())
          for (const name of exclusiveNames(workers.prefix)) await locks.acquire(name)
        },
      },
      { ...optionsFor(WORKER, [], 1), seconds: 0 },
    )
    expect(result.verdict).toBe('violated')
    expect(result.violations).toContainEqual({
      checker: 'liveness',
      text: expect.stringContaining('the next grants') as string,
    })
  })
})

test('a client that only polls after a reconnect is caught', async ({ onTestFinished }) => {
  // Events reach only the watches that were created on the current stream.
  const worker = workerWithMistake(
    scratch(onTestFinished),
    'src/backends/etcd/watches.ts',
    'if (this.#state !== failed) return\n',
    `if (this.#state !== failed) return
    for (const { handlers } of this.#watchers.values()) handlers.onEvents = () => {}
    `,
  )
  // A busy machine can hide the mistake once. The trial ends as soon as it is caught.
  const [caught] = await verify([any(etcd)], optionsFor(worker, ['compacted'], 10))
  expect(caught!.violations).toContainEqual({
    checker: 'handover',
    text: expect.stringContaining('stayed slow after fault') as string,
  })
})

describe.concurrent('what proves nothing', () => {
  const arena: Arena = {
    name: 'nowhere',
    ttlMs: 1000,
    workloads: ['exclusive'],
    has: new Set(),
    faults: [],
    open: () => Promise.reject(new Error('a server did not start')),
  }
  const idle = { name: 'idle', about: 'nothing happens', strike: async () => {}, felt: () => false }
  const options = { ...optionsFor(WORKER, [], 1), seconds: 0 }

  test('a coordinator that is not there', async () => {
    const ended = await trial(arena, idle, options)
    expect(ended).toMatchObject({ verdict: 'proved nothing', why: 'a server did not start' })
    expect(verdictOf([ended])).toBe('proved nothing')
  })

  test('the failure of a test names the file with the history', async ({ onTestFinished }) => {
    const failure = await expectHeld((keep) => trial(arena, idle, { ...options, keep })).catch(
      String,
    )
    const [, path = ''] =
      /did not start \(the history is in (.+?\.ndjson)\)/.exec(failure ?? '') ?? []
    expect(existsSync(path)).toBe(true)
    onTestFinished(() => rmSync(dirname(path), { recursive: true }))
  })

  test('a fault that could not be made up for: nobody is accused of what they asked in vain', async ({
    onTestFinished,
  }) => {
    const url = `file:${join(scratch(onTestFinished), 'store')}`
    const place = { url, lay: async () => ({ url }), recovers: async () => {}, end: async () => {} }
    const kept: (readonly Event[])[] = []
    const keep = (_: Trial, events: readonly Event[]): void => void kept.push(events)
    const strike = (): Promise<void> => Promise.reject(new Error('the server did not come back'))
    const ended = await trial(
      { ...arena, open: async () => place },
      { ...idle, strike },
      { ...options, keep },
    )
    expect(ended).toMatchObject({
      verdict: 'proved nothing',
      why: 'the server did not come back',
      violations: [],
    })
    const [healed] = kept[0]!.filter(({ kind }) => kind === 'healed')
    expect(
      kept[0]!.filter(({ kind, at }) => kind === 'invoked' && at < healed!.at).length,
    ).toBeGreaterThan(0)
  })

  test('a fault that nobody felt, whose history is kept', async ({ onTestFinished }) => {
    const url = `file:${join(scratch(onTestFinished), 'store')}`
    const place = { url, lay: async () => ({ url }), recovers: async () => {}, end: async () => {} }
    const kept: (readonly Event[])[] = []
    const keep = (_: Trial, events: readonly Event[]): void => void kept.push(events)
    const ended = await trial({ ...arena, open: async () => place }, idle, { ...options, keep })
    expect(ended).toMatchObject({ verdict: 'proved nothing', why: 'the fault affected no process' })
    expect(kept).toHaveLength(1)
    expect(kept[0]!.filter(({ kind }) => kind === 'granted').length).toBe(ended.figures.grants)
  })
})
