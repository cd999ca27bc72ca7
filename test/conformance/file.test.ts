import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { file } from '../../src/backends/file/index.ts'
import { fakeClock } from '../backends/file/helpers/fake-clock.ts'
import { describeConformance } from '../harness/helpers/conformance/suite.ts'

/** The sockets between two backends are real, so each step of simulated time gives them some real time. */
const REAL_STEP_MS = 2

describeConformance(
  'file',
  () => {
    const directory = mkdtempSync(join(tmpdir(), 'holdfast-'))
    const clock = fakeClock()
    return {
      createBackend: () => file({ directory, clock }),
      advance: async (ms) => {
        clock.advance(ms)
        await sleep(REAL_STEP_MS)
      },
      teardown: async () => rmSync(directory, { recursive: true }),
    }
  },
  { concurrent: false },
)
