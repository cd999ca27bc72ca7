/** The fault that pauses a server process. */
import { sleep } from '../../harness/clocks/host-clock.ts'
import type { Fault } from '../torture/nemesis.ts'

interface Frozen {
  readonly server: { freeze(): void; thaw(): void }
}

export const SERVER_FROZEN: Fault<Frozen> = {
  name: 'server-frozen',
  about: 'the server is paused for longer than a lease',
  strike: async ({ workers, random, place }) => {
    workers.note('pause the server')
    place.server.freeze()
    await sleep(workers.ttlMs * (0.5 + random()))
    workers.note('resume the server')
    place.server.thaw()
  },
}
