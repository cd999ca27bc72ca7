/**
 * Runs each row and example of the migration guide that converts a lock's duration, on simulated
 * time. The converted lock must exclude a rival for as long as the old one could.
 */

import { describe, expect, test } from 'vitest'
import { connect } from '../../../src/index.ts'
import { memoryBackend, simulatedTime } from '../../../src/testing/index.ts'
import { readCodeBlocks, readPage } from '../../../tools/docs/pages.ts'
import { PRODUCTION_OPTIONS } from '../../harness/helpers/production-options.ts'
import { runModule } from './helpers/run-module.ts'

const PAGE = 'docs/migrating.md'
const NAME = 'account:1'

interface Conversion {
  readonly title: string
  /** A program that takes the converted lock, and keeps it. */
  readonly code: string
  readonly durationMs: number
  /** Whether the old lock was renewed, possibly just before the fault. */
  readonly isRenewed: boolean
  readonly isLeftToExpire?: boolean
}

/** Completes the first code span of a cell, which is a call or its options. */
function toProgram(cell: string): string {
  const code = cell.split('`')[1] ?? ''
  if (code.startsWith('lease.')) {
    // The extension must outlast the duration with which the row above it acquires the lock.
    const acquire = rows.findLast(([, before = '']) => /^`acquire(?!.*left to expire)/.test(before))
    const shorter = toProgram(acquire?.[2] ?? '').replaceAll('duration', 'duration / 2')
    return `const lease = ${shorter}; await ${code}`
  }
  return code.startsWith('{') ? `await locks.acquire(name, ${code})` : `await locks.${code}`
}

const rows = [...readPage(PAGE).matchAll(/^\| (.*(?:duration|lockTimeout).*) \| (.*) \|$/gm)]
const convertedRows = rows.flatMap(([, before = '', after = '']) =>
  // One duration on each side of the default TTL.
  [5000, 60_000].map((durationMs): Conversion => ({
    title: `${before}, for ${durationMs} ms`,
    code: toProgram(after),
    durationMs,
    isRenewed: /^`(using|lockTimeout)/.test(before),
    isLeftToExpire: before.includes('left to expire'),
  })),
)

const blocks = readCodeBlocks(PAGE).filter(({ code }) => code.includes('saveAccount'))
/** Each example in TypeScript converts the block before it. */
const examples = blocks.flatMap(({ language, line, code }, index): Conversion[] => {
  if (language !== 'ts') return []
  const before = blocks[index - 1]?.code ?? ''
  return [
    {
      title: `the example in line ${line}`,
      code: `${code.replaceAll(/: string| as const/g, '')}\nawait saveAccount(1)`,
      durationMs: Number(/(\d+)_000/.exec(before)?.[1]) * 1000,
      isRenewed: !before.includes(`'NX'`),
    },
  ]
})

/** Creates a client with the options of the production guide, and its rival. */
function createWorld(durationMs = 30_000) {
  const time = simulatedTime()
  const backend = memoryBackend({ clocks: time.runtime() })
  const runtime = time.runtime()
  const locks = connect(backend, { ...PRODUCTION_OPTIONS, runtime })
  const rival = connect(backend, { runtime: time.runtime() })
  const hang = () => new Promise(() => {})
  const variables = { name: NAME, a: NAME, b: 'other', duration: durationMs, T: durationMs }
  const start = (code: string, scope?: object) =>
    runModule(code, { ...variables, locks, connect: () => locks, fn: hang, save: hang, ...scope })
  const tryToEnter = async () =>
    (await time.runUntilSettled(rival.tryRun(NAME, () => {}))) ? 'ran' : 'busy'
  return { time, runtime, locks, rival, start, tryToEnter }
}

test('finds all rows and examples', () => {
  expect([rows.length, examples.length]).toEqual([8, 3])
})

describe.each([...convertedRows, ...examples])('$title', (conversion) => {
  const { code, durationMs, isRenewed, isLeftToExpire } = conversion
  const faults = isLeftToExpire ? ['stall', 'crash', 'close'] : ['stall', 'crash']

  test.each(faults)('lasts as long as the old lock after a %s, and then ends', async (fault) => {
    for (const fraction of [0, 0.25, 0.44, 0.85, 0.99]) {
      const { time, runtime, locks, start, tryToEnter } = createWorld(durationMs)
      void start(code)

      await time.advance(fraction * durationMs)
      if (fault === 'stall') runtime.pause()
      else if (fault === 'crash') runtime.kill()
      else await time.runUntilSettled(locks.close())

      const oldLockUntil = (isRenewed ? time.now : 0) + durationMs
      await time.advance(oldLockUntil - 1 - time.now)
      expect(await tryToEnter(), `a ${fault} after ${fraction} of the duration`).not.toBe('ran')
      await time.advance(durationMs + 15_000)
      expect(await tryToEnter()).toBe('ran')
    }
  })
})

const findBlock = (text: string): string =>
  readCodeBlocks(PAGE).find(({ code }) => code.includes(text))!.code
const bothLocks = `${findBlock('withAdvisoryLock')}\nawait saveAccount(1)`

/** Returns a program that acquires with the option that the pattern finds in the page's text. */
function followAdvice(pattern: RegExp): string {
  return `await locks.acquire(name, { ${pattern.exec(readPage(PAGE))?.[1] ?? ''} })`
}

test.each([
  ...[...convertedRows, ...examples].filter(({ isRenewed }) => isRenewed),
  { title: 'a renewed lock', code: followAdvice(/renewed in the background[^.]*`(maxHold: \w+)`/) },
  { title: 'SET NX', code: followAdvice(/`(maxHold: \w+)` to keep the lock for as long/) },
  { title: 'pg_advisory_lock', code: bothLocks },
  { title: 'pg_advisory_xact_lock', code: followAdvice(/xact_lock`[^{]*\{ (.*?) \}/) },
  { title: 'proper-lockfile', code: `${findBlock("connect('file:")}\nawait saveFile(name)` },
])("$title: the client's maxHold does not end a lock that had no limit", async ({ code }) => {
  const { time, start, tryToEnter } = createWorld()
  void start(code, {
    withAdvisoryLock: (_id: number, callback: () => unknown) => callback(),
    lstatSync: () => ({}),
    realpathSync: String,
    relative: () => NAME,
  })
  await time.advance(600_000)
  expect(await tryToEnter()).toBe('busy')
})

test("the client's wait does not end a wait that had no limit", async () => {
  const { time, rival, start } = createWorld()
  const lease = await time.runUntilSettled(rival.acquire(NAME, { maxHold: Infinity }))
  const outcome = start(followAdvice(/`retryCount: -1` \| `(.*?)`/)).then(() => 'held', String)
  await time.advance(600_000)
  await time.runUntilSettled(lease.release())
  expect(await time.runUntilSettled(outcome)).toBe('held')
})

test.each(['returns', 'throws'])(
  'holding both locks: after a lost lease, the old lock is held until the work %s',
  async (end) => {
    const { time, rival, start } = createWorld()
    let isOldLockHeld = true
    let finish = (): void => {}
    const outcome = start(bothLocks, {
      withAdvisoryLock: (_id: number, callback: () => Promise<void>) =>
        callback().finally(() => (isOldLockHeld = false)),
      async save() {
        await new Promise<void>((resolve) => (finish = resolve))
        if (end === 'throws') throw new Error('the work failed')
      },
    }).catch((error) => error.code ?? error.message)
    await time.advance(1000)
    const { holders } = (await time.runUntilSettled(rival.admin.inspect(NAME)))!
    await time.runUntilSettled(rival.admin.forceRelease(NAME, holders[0]!.fencingToken))
    await time.advance(600_000)
    expect(isOldLockHeld).toBe(true)
    finish()
    const expected = end === 'throws' ? 'the work failed' : 'LEASE_LOST'
    expect(await time.runUntilSettled(outcome)).toBe(expected)
    expect(isOldLockHeld).toBe(false)
  },
)
