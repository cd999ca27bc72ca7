import { appendFileSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { exclusion } from '../../harness/history/checkers/exclusion.ts'
import { FileRecorder, parseEvents, readEvents } from '../../harness/history/history.ts'
import { formatTimeline } from '../timeline.ts'
import { createHistory } from './history-builder.ts'

test('the records of several processes are read in the order of time, without the last half line of a dead one', () => {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-history-'))
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }))
  let now = 0
  const paths = ['a', 'b'].map((process) => join(folder, process))
  const [a, b] = paths.map((path) => new FileRecorder(path, () => now))
  a!.record('a', { kind: 'invoked', hold: 'a', name: 'n', waits: true })
  now = 2
  a!.record('a', { kind: 'acquire-failed', hold: 'a', code: 'LOCK_BUSY' })
  now = 1
  b!.record('b', { kind: 'crash' })
  a!.close()
  b!.close()
  appendFileSync(paths[0]!, '{"at":3,"proc')
  expect(readEvents(paths).map(({ kind }) => kind)).toEqual(['invoked', 'crash', 'acquire-failed'])
  expect(() => parseEvents('{"at":1}\nx\n{"at":2}\n', 'w.ndjson')).toThrow(
    'w.ndjson:2 is not an event: x',
  )
})

test('a violation is shown as a bar for each hold, and a list of events', () => {
  const history = createHistory()
    .hold('a', 1, [0, 100, 300])
    .at(120, 'nemesis', { kind: 'fault', description: 'pause a' })
    .hold('b', 2, [50, 200, 400])
    .history()
  expect(`\n${formatTimeline(exclusion(history)[0]!, history).join('\n')}\n`).toBe(`
a        ···············██████████████████████████████
b               ·······················██████████████████████████████
█ holding (in its own view), · waiting
   -200.0 ms  a        requests "n"
   -150.0 ms  b        requests "n"
   -100.0 ms  a        holds "n" with fencing token 1, until +900.0 ms
    -80.0 ms  nemesis  pause a
     +0.0 ms  b        holds "n" with fencing token 2, until +1.0 s
   +100.0 ms  a        releases
   +200.0 ms  b        releases
`)
})
