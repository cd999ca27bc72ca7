/** Redis servers that are sharded behind a single `redis://` endpoint. */

import { describe } from 'vitest'
import { createBackendForUrl } from '../../src/connect/connect.ts'
import { eventTests } from '../../src/testing/conformance/events.ts'
import { closeAfterFile } from '../harness/helpers/cleanup.ts'
import { createServerClock } from '../harness/helpers/conformance/skip-time.ts'
import { describeConformance, createRealTimeFixture } from '../harness/helpers/conformance/suite.ts'
import { startSingleNodeCluster } from '../harness/servers/redis-groups.ts'
import { isTwemproxyMissing, startTwemproxy } from '../harness/servers/twemproxy.ts'

/** The cases that call `list`, which needs `SCAN`. */
const LISTING = [
  'the time in a snapshot is absent, or Unix milliseconds that advance',
  'list never exposes owner tokens',
  'list includes a lease that is close to expiry, whenever it started',
  'list returns only the names that start with the literal prefix',
  'list accepts several prefixes',
  'a truncated snapshot has the first waiters and the number of omitted ones',
  'a name may have 512 bytes and any character except control characters',
]

const clock = createServerClock()
const cluster = closeAfterFile(await startSingleNodeCluster({ env: clock?.env }))
const twemproxy = isTwemproxyMissing()
  ? undefined
  : closeAfterFile(await startTwemproxy({ env: clock?.env }))

describeConformance(
  'a one-node Redis Cluster addressed as redis://',
  () => createRealTimeFixture(() => createBackendForUrl(cluster.server.url)),
  { clock },
)

describe.skipIf(!twemproxy)('redis', () => {
  // twemproxy supports neither pub/sub nor SCAN.
  describeConformance(
    'through twemproxy',
    () => createRealTimeFixture(() => createBackendForUrl(twemproxy!.url)),
    { clock, skip: [...Object.keys(eventTests), ...LISTING] },
  )
})
