/** The conformance suite through `etcd grpc-proxy`. The matrix also runs it with a namespace. */

import { createBackendForUrl } from '../../src/connect/connect.ts'
import { closeAfterFile } from '../harness/helpers/cleanup.ts'
import { describeConformance, createRealTimeFixture } from '../harness/helpers/conformance/suite.ts'
import { IS_MATRIX } from '../harness/helpers/settings.ts'
import { Etcd, startGrpcProxy } from '../harness/servers/etcd.ts'

const etcd = closeAfterFile(await Etcd.start())

for (const flags of IS_MATRIX ? [[], ['--namespace=app/']] : [[]]) {
  const { url } = closeAfterFile(await startGrpcProxy(etcd, flags))
  describeConformance(['etcd grpc-proxy', ...flags].join(' '), () =>
    createRealTimeFixture(() => createBackendForUrl(url)),
  )
}
