/** The conformance suite through `etcd grpc-proxy`. The matrix also runs it with a namespace. */
import { backendFor } from '../../src/connect.ts'
import { MATRIX } from '../kit/effort.ts'
import { Etcd, startGrpcProxy } from '../kit/etcd.ts'
import { forFile } from '../kit/for-test.ts'
import { conforms, inRealTime } from './kit/suite.ts'

const etcd = forFile(await Etcd.start())

for (const flags of MATRIX ? [[], ['--namespace=app/']] : [[]]) {
  const { url } = forFile(await startGrpcProxy(etcd, flags))
  conforms(['etcd grpc-proxy', ...flags].join(' '), () => inRealTime(() => backendFor(url)), { ttlMs: 4000 })
}
