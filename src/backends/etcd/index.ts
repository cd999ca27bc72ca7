/** Creates the etcd backend. */

import type { Log } from '../../log/log.ts'
import { EtcdBackend } from './backend.ts'
import { EtcdClient } from './grpc/client.ts'
import type { EtcdOptions } from './url.ts'

/** Creates a backend from a parsed `etcd:` URL. */
export function createEtcdBackend(options: EtcdOptions, log?: Log): EtcdBackend {
  return new EtcdBackend(new EtcdClient(options, { log }), options)
}
