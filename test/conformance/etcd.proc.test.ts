/** Real etcd members. The matrix also runs three members, one of which may be down. */

import { afterAll, beforeAll } from 'vitest'
import { EtcdBackend } from '../../src/backends/etcd/backend.ts'
import { EtcdClient } from '../../src/backends/etcd/grpc/client.ts'
import { createBackendForUrl } from '../../src/connect/connect.ts'
import type { BackendFixture } from '../../src/testing/index.ts'
import {
  describeConformance,
  describeOneClaimTimeout,
  createRealTimeFixture,
} from '../harness/helpers/conformance/suite.ts'
import { IS_MATRIX } from '../harness/helpers/settings.ts'
import { Etcd } from '../harness/servers/etcd.ts'

let singleMember: Etcd
let threeMembers: Etcd | undefined
/** A cluster of three, of which one member was killed. */
let degraded: Etcd | undefined
beforeAll(async () => {
  singleMember = await Etcd.start()
  if (!IS_MATRIX) return
  ;[threeMembers, degraded] = await Promise.all([Etcd.start(3), Etcd.start(3)])
  const [killed, ...survivors] = degraded.members
  await killed!.kill()
  await degraded.waitUntilHealthy(survivors)
})
afterAll(() =>
  Promise.all([singleMember, threeMembers, degraded].map(async (cluster) => cluster?.end())),
)

function createFixture(cluster: Etcd): BackendFixture {
  return createRealTimeFixture(
    () => new EtcdBackend(new EtcdClient({ endpoints: cluster.endpoints })),
  )
}

/**
 * Above the default TTL of 15 s, a semaphore takes another path, which etcd-proxy.proc.test.ts
 * covers.
 */
const OPTIONS = { untimedTtlMs: 15_000 }

describeConformance('etcd with one member', () => createFixture(singleMember), OPTIONS)
describeOneClaimTimeout('etcd with one member', () => createFixture(singleMember), OPTIONS)
if (IS_MATRIX) {
  describeConformance('etcd of three members', () => createFixture(threeMembers!), OPTIONS)
  describeConformance(
    'etcd of three members, one of them gone',
    () => createFixture(degraded!),
    OPTIONS,
  )
  describeConformance(
    'etcd with a URL',
    () =>
      createRealTimeFixture(() =>
        createBackendForUrl(singleMember.endpoints[0]!.replace('http', 'etcd')),
      ),
    OPTIONS,
  )
}
