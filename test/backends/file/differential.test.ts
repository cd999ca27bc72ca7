/**
 * Compares a store with the reference. Three processes use one directory, in turns. Between the turns, others seal segments and leave torn
 * lines.
 *
 * The processes are backends in this one. Each reads the log by itself, and they share only the directory.
 */
import assert from 'node:assert/strict'
import { appendFileSync, existsSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import type { BackendEvent } from '../../../src/contract.ts'
import { file } from '../../../src/backends/file/index.ts'
import { encodeLine } from '../../../src/backends/file/log-line.ts'
import type { Wakeup, SystemUnderTest } from '../../helpers/differential.ts'
import { expectMatchesReference } from '../../helpers/differential.ts'
import { listAllQueues } from '../../helpers/commands.ts'
import { fakeClock } from './helpers/fake-clock.ts'
import { newestSegment } from './helpers/place.ts'

const runs = 100
/** The most segments that a run had. */
let segments = 0

function open(): SystemUnderTest {
  const root = mkdtempSync(join(tmpdir(), 'holdfast-'))
  const directory = join(root, 'store')
  const clock = fakeClock()
  let sealed = ''
  return {
    backends: [0, 1, 2].map(() => file({ directory, clock })),
    isLog: true,
    setClock: async (wallMs) => clock.advance(wallMs - clock.now().wallMs),
    /** After a seal, the first line of the next turn is void. A torn line is only half written. */
    writeForeignRecord(isWhole) {
      const segment = existsSync(directory) ? newestSegment(directory) : sealed
      if (segment === sealed) return false
      const line = encodeLine({ instance: 'another', now: clock.now(), ops: [{ op: 'seal' }] })
      appendFileSync(segment, isWhole ? line : line.subarray(0, -4))
      if (isWhole) sealed = segment
      return isWhole
    },
    async end() {
      // Some runs send no command at all.
      if (existsSync(directory))
        segments = Math.max(segments, Number(/\d+$/.exec(newestSegment(directory))![0]))
      rmSync(root, { recursive: true })
    },
  }
}

/** All processes read the log after each turn, and hear what the reference tells. */
function reading(): SystemUnderTest {
  const subject = open()
  const { backends } = subject
  const heard: string[] = []
  const text = (process: string, hint: BackendEvent): string =>
    `${process}: ${JSON.stringify(hint)}`
  for (const [process, backend] of backends.entries())
    backend.subscribe((hint) => void heard.push(text(String(process), hint)))
  const compareWakeups = async (news: readonly Wakeup[]): Promise<void> => {
    for (const backend of backends) await listAllQueues(backend)
    // An entry that lingers has no owner.
    const expected = news.flatMap(({ owner, name, fencingToken }) =>
      owner ? [text(owner, { type: 'request-changed', name, fencingToken })] : [],
    )
    assert.deepEqual(new Set(heard.splice(0)), new Set(expected))
  }
  return { ...subject, compareWakeups }
}

test('several processes get the outcomes and the hints from a store that the reference would give them', async () => {
  await expectMatchesReference(reading, { runs })
  expect(segments).toBeGreaterThan(2)
})

test('the same, where each reads only when it asks, and may have slept over many segments', () =>
  expectMatchesReference(open, { runs }))
