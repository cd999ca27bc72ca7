/** A check for the releases that a process sends when its event loop runs empty. */

import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { expect } from 'vitest'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'

/**
 * Acquires `names` for an hour in an otherwise idle process, and expects its exit to release them.
 */
export async function expectReleasedBeforeExit(
  url: string,
  names: readonly string[],
): Promise<void> {
  const program = `
    import { connect } from 'holdfast'
    const locks = connect(${JSON.stringify(url)}, { ttl: '1h' })
    for (const name of ${JSON.stringify(names)}) await locks.acquire(name, { wait: '1m' })`
  await promisify(execFile)(process.execPath, ['--input-type=module', '-e', program])
  const locks = closeAfterTest(connect(url))
  for (const name of names) await expect.poll(() => locks.admin.inspect(name)).toBeUndefined()
}
