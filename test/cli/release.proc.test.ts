/** What `holdfast release --force` confirms is what has happened. */

import { expect, test } from 'vitest'
import { connect } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { CliSandbox } from '../harness/helpers/cli.ts'

test('a lock is called released only when the last of its holders is removed', async () => {
  const sandbox = new CliSandbox()
  const readLock = closeAfterTest(connect(sandbox.url)).readWriteLock('x').readLock()
  const outputs: string[] = []
  for (const { fencingToken } of [await readLock.acquire(), await readLock.acquire()]) {
    const options = ['--force', '--fencing-token', String(fencingToken), '--url', sandbox.url]
    outputs.push((await sandbox.start(['release', 'x', ...options]).ended).stdout)
  }
  expect(outputs).toEqual([
    expect.stringMatching(/^x is still held; removed the holder with fencing token \d+\. If/),
    expect.stringMatching(/^x is released/),
  ])
})
