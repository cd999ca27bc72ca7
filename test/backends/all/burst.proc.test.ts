/** Thousands of concurrent acquisitions on real servers. test/core/exit.proc.test.ts covers Redis. */

import { expect, test } from 'vitest'
import { connect } from '../../../src/index.ts'
import { BACKEND_SERVERS } from '../../harness/helpers/backend-servers.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'

const LOCK_COUNT = 3000

test.for(BACKEND_SERVERS.filter(([kind]) => kind === 'etcd' || kind === 'postgres'))(
  '%s: thousands of locks are acquired at once, and released when the client closes',
  async ([, startServer]) => {
    const { url } = closeAfterTest(await startServer())
    // No lease expires during the test, so a lock that is free was released.
    const locks = closeAfterTest(connect(url, { ttl: '1h' }))
    const operator = closeAfterTest(connect(url))
    await Promise.all(
      Array.from({ length: LOCK_COUNT }, (_, index) => locks.acquire(`burst/${index}`)),
    )
    expect(await Array.fromAsync(operator.admin.list('burst/'))).toHaveLength(LOCK_COUNT)
    await locks.close()
    expect(await Array.fromAsync(operator.admin.list('burst/'))).toEqual([])
  },
)
