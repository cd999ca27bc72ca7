import { spawn } from 'node:child_process'
import { expect, onTestFinished, test } from 'vitest'
import { findWatchdog } from './cli.ts'

test.runIf(process.platform === 'linux').each([
  ['has no child', 'read line'],
  ['has children that exit during the search', 'while :; do sleep 0 & sleep 0 & wait; done'],
])('findWatchdog finds nothing in a process that %s', (_, script) => {
  const parent = spawn('sh', ['-c', script])
  onTestFinished(() => void parent.kill('SIGKILL'))
  for (let search = 0; search < 20_000; search += 1)
    expect(findWatchdog(parent.pid!)).toBeUndefined()
})
