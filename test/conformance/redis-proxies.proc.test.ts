/** Redis servers that are sharded behind a single `redis://` endpoint. */
import { describe } from 'vitest'
import { backendFor } from '../../src/connect.ts'
import { hinting } from '../../src/testing/conformance/events.ts'
import { forFile } from '../helpers/for-test.ts'
import { clusterOfOne } from '../helpers/redis-groups.ts'
import { isTwemproxyMissing, startTwemproxy } from '../helpers/twemproxy.ts'
import { conforms, inRealTime } from './helpers/suite.ts'

/** The cases that call `list`, which needs `SCAN`. */
const LISTING = [
  'list never shows the id of an entry',
  'list shows a lease near its end, whenever it began',
  'list shows the names that begin with its prefix, and no others',
  'list takes several prefixes at once',
  'a long queue shows its first waiters, and how many more there are',
  'a name may have any character except control characters, and 512 bytes',
]

const cluster = forFile(await clusterOfOne())
const twemproxy = isTwemproxyMissing() ? undefined : forFile(await startTwemproxy())

conforms('a one-node Redis Cluster addressed as redis://', () =>
  inRealTime(() => backendFor(cluster.server.url)),
)

describe.skipIf(!twemproxy)('redis', () => {
  // twemproxy supports neither pub/sub nor SCAN.
  conforms('through twemproxy', () => inRealTime(() => backendFor(twemproxy!.url)), {
    skip: [...Object.keys(hinting), ...LISTING],
  })
})
