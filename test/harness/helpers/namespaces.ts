/** Linux namespaces. Creating one takes CAP_SYS_ADMIN, which root lacks in a default container. */

import { spawnSync } from 'node:child_process'
import type { TestContext } from 'vitest'

/** The options of `unshare` that run a program as the first process of a container. */
export const PID_NAMESPACE: readonly string[] = ['--pid', '--fork', '--kill-child', '--mount-proc']

/**
 * Returns the command prefix that runs a program under `unshare` with these options. Skips the test
 * if this process may not create the namespaces.
 */
export function requireNamespaces(
  skip: TestContext['skip'],
  options: readonly string[],
): [string, ...string[]] {
  skip(
    spawnSync('unshare', [...options, 'true']).status !== 0,
    `this needs the right to create a namespace: unshare ${options.join(' ')}`,
  )
  return ['unshare', ...options]
}
