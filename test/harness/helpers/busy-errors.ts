/** For `toMatchObject`: the two ways in which a call fails with `LOCK_BUSY`. */

import { expect } from 'vitest'

/** The call did not wait. */
export const REFUSED = { code: 'LOCK_BUSY', waitedMs: 0 }

/** The call waited until its `wait` ended. An error from a worker process has no `waitedMs`. */
export const TIMED_OUT = {
  code: 'LOCK_BUSY',
  message: expect.stringContaining('was not granted within') as string,
}
