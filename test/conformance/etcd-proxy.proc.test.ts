/** The conformance suite through `etcd grpc-proxy`. The matrix also runs it with a namespace. */
import { createBackendForUrl } from '../../src/connect.ts'
import { MATRIX } from '../helpers/effort.ts'
import { Etcd, startGrpcProxy } from '../../harness/servers/etcd.ts'
import { forFile } from '../helpers/for-test.ts'
import { conforms, inRealTime } from './helpers/suite.ts'

const etcd = forFile(await Etcd.start())

for (const flags of MATRIX ? [[], ['--namespace=app/']] : [[]]) {
  const { url } = forFile(await startGrpcProxy(etcd, flags))
  conforms(
    ['etcd grpc-proxy', ...flags].join(' '),
    () => inRealTime(() => createBackendForUrl(url)),
    {
      ttlMs: 4000,
    },
  )
}
