/** The short test on etcd that `npm test` runs. etcd.proc.test.ts runs all cases. */

import { EtcdBackend } from '../../src/backends/etcd/backend.ts'
import { EtcdClient } from '../../src/backends/etcd/grpc/client.ts'
import { createRealTimeFixture, describeConformance } from '../harness/helpers/conformance/suite.ts'
import { startOrSkipFile } from '../harness/helpers/installed-server.ts'
import { Etcd } from '../harness/servers/etcd.ts'

const etcd = await startOrSkipFile('etcd', () => Etcd.start())

describeConformance(
  'etcd, without waiting',
  () =>
    createRealTimeFixture(() => new EtcdBackend(new EtcdClient({ endpoints: etcd!.endpoints }))),
  { untimedOnly: true },
)
