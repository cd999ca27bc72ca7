/** Compiles etcd's messages to TypeScript. Needs the package tools/deps/checks. */

import { execSync } from 'node:child_process'
import { delimiter, resolve } from 'node:path'

export const PROTO_DIRECTORY = 'src/backends/etcd/grpc/proto'

const OPTIONS = [
  'env=node',
  'forceLong=bigint',
  'useJsTypeOverride=true',
  'useExactTypes=false',
  'outputJsonMethods=false',
  'exportCommonSymbols=false',
  'annotateFilesWithVersion=false',
  'fileSuffix=_pb',
].join()

/** Writes etcd_pb.ts into `directory`. */
export function generateProto(directory: string): void {
  // protoc finds its plugin on the PATH.
  const PATH = `${resolve('node_modules/.bin')}${delimiter}${process.env['PATH']}`
  execSync(
    `protoc -I ${PROTO_DIRECTORY} --ts_proto_opt=${OPTIONS} --ts_proto_out="${directory}" etcd.proto`,
    { env: { ...process.env, PATH } },
  )
}
