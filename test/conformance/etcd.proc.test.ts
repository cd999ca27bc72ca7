/** Real etcd members. In the matrix also three members, one of which may be gone. */
import { afterAll, beforeAll } from 'vitest'
import { EtcdBackend, EtcdClient } from '../../src/backends/etcd/index.ts'
import { createBackendForUrl } from '../../src/connect.ts'
import type { BackendFixture } from '../../src/testing/index.ts'
import { Etcd } from '../../harness/servers/etcd.ts'
import { IS_MATRIX } from '../helpers/settings.ts'
import { conforms, inRealTime } from './helpers/suite.ts'

let one: Etcd
let three: Etcd | undefined
/** A cluster of three, of which one member was killed. */
let two: Etcd | undefined
beforeAll(async () => {
  one = await Etcd.start()
  if (!IS_MATRIX) return
  ;[three, two] = await Promise.all([Etcd.start(3), Etcd.start(3)])
  const [killed, ...others] = two.members
  await killed!.kill()
  await two.waitUntilHealthy(others)
})
afterAll(() => Promise.all([one, three, two].map(async (each) => each?.end())))

function through(cluster: Etcd): BackendFixture {
  return inRealTime(() => new EtcdBackend(new EtcdClient({ endpoints: cluster.endpoints })))
}

/**
 * The members share the machine with other tests, and an election of three takes half a second. A request must not take as long as this.
 */
const OPTIONS = { ttlMs: 4000 }

conforms('etcd with one member', () => through(one), OPTIONS)
if (IS_MATRIX) {
  conforms('etcd of three members', () => through(three!), OPTIONS)
  conforms('etcd of three members, one of them gone', () => through(two!), OPTIONS)
  conforms(
    'etcd at an address',
    () => inRealTime(() => createBackendForUrl(one.endpoints[0]!.replace('http', 'etcd'))),
    OPTIONS,
  )
}
