import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { file } from '../../src/backends/file/index.ts'
import { fakeClock } from '../backends/file/helpers/fake-clock.ts'
import { conforms } from './helpers/suite.ts'

/** The sockets between two backends are real, so each step of simulated time gives them some real time. */
const TURN_MS = 2

conforms(
  'file',
  () => {
    const directory = mkdtempSync(join(tmpdir(), 'holdfast-'))
    const clock = fakeClock()
    return {
      createBackend: () => file({ directory, clock }),
      advance: async (ms) => {
        clock.advance(ms)
        await sleep(TURN_MS)
      },
      teardown: async () => rmSync(directory, { recursive: true }),
    }
  },
  { concurrent: false },
)
