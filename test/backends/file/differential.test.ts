/**
 * Compares a store with the reference. Three backends take turns on one directory, like three
 * processes: each reads the log by itself. Between their turns, another writer seals segments and
 * leaves torn lines.
 */

import assert from 'node:assert/strict'
import { appendFileSync, existsSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { file } from '../../../src/backends/file/index.ts'
import { encodeLine } from '../../../src/backends/file/log-line.ts'
import type { BackendEvent } from '../../../src/contract.ts'
import { listAllQueues } from '../../harness/helpers/commands.ts'
import {
  expectMatchesReference,
  type SystemUnderTest,
  type Wakeup,
} from '../../harness/helpers/differential.ts'
import { fakeClock } from './helpers/fake-clock.ts'
import { newestSegment } from './helpers/test-store.ts'

const runs = 100
/** The most segments that a run had. */
let maxSegmentCount = 0

function openSubject(): SystemUnderTest {
  const root = mkdtempSync(join(tmpdir(), 'holdfast-'))
  const directory = join(root, 'store')
  const clock = fakeClock()
  let sealedSegment = ''
  return {
    backends: [0, 1, 2].map(() => file({ directory, clock })),
    isLog: true,
    setClock: async (wallMs) => clock.advance(wallMs - clock.now().wallMs),
    /**
     * After a seal, the first line of the next turn is ignored. A torn line is only half written.
     */
    writeForeignRecord(isWhole) {
      const segment = existsSync(directory) ? newestSegment(directory) : sealedSegment
      if (segment === sealedSegment) return false
      const line = encodeLine({ instance: 'another', now: clock.now(), ops: [{ op: 'seal' }] })
      appendFileSync(segment, isWhole ? line : line.subarray(0, -4))
      if (isWhole) sealedSegment = segment
      return isWhole
    },
    async end() {
      // Some runs send no command at all.
      if (existsSync(directory))
        maxSegmentCount = Math.max(
          maxSegmentCount,
          Number(/\d+$/.exec(newestSegment(directory))![0]),
        )
      rmSync(root, { recursive: true })
    },
  }
}

/** All processes read the log after each turn, and must emit the same events as the reference. */
function openSubjectWithEvents(): SystemUnderTest {
  const subject = openSubject()
  const { backends } = subject
  const received: string[] = []
  const formatEvent = (process: string, event: BackendEvent): string =>
    `${process}: ${JSON.stringify(event)}`
  for (const [process, backend] of backends.entries())
    backend.subscribe((event) => void received.push(formatEvent(String(process), event)))
  const compareWakeups = async (wakeups: readonly Wakeup[]): Promise<void> => {
    for (const backend of backends) await listAllQueues(backend)
    // A retained entry has no owner.
    const expected = wakeups.flatMap(({ owner, name, fencingToken }) =>
      owner ? [formatEvent(owner, { type: 'request-changed', name, fencingToken })] : [],
    )
    assert.deepEqual(new Set(received.splice(0)), new Set(expected))
  }
  return { ...subject, compareWakeups }
}

test('several processes get the same results and events from a store as from the reference', async () => {
  await expectMatchesReference(openSubjectWithEvents, { runs })
  expect(maxSegmentCount).toBeGreaterThan(2)
})

test('results match the reference if each process reads only for a command, and may skip many segments', () =>
  expectMatchesReference(openSubject, { runs }))
