/** The fault that pauses a server process. */

import { sleep } from '../../harness/clocks/host-clock.ts'
import type { Fault } from '../fault-injection/nemesis.ts'

interface Frozen {
  readonly server: { freeze(): void; thaw(): void }
}

export const SERVER_FROZEN: Fault<Frozen> = {
  name: 'server-frozen',
  description: 'the server is paused for longer than a lease',
  inject: async ({ pool, random, deployment }) => {
    pool.recordFault('pause the server')
    deployment.server.freeze()
    await sleep(pool.ttlMs * (0.5 + random()))
    pool.recordFault('resume the server')
    deployment.server.thaw()
  },
}
