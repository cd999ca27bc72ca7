/** All environments that `npm run verify` tests. */
import type { AnyArena } from '../torture/verify.ts'
import type { Arena, Place } from '../torture/trial.ts'
import { any } from '../torture/verify.ts'
import { FakeClock } from '../../harness/clocks/fake-clock.ts'
import { HERE } from './here.ts'
import { mongodb, mysql, postgres } from './databases.ts'
import { etcd } from './etcd.ts'
import { file } from './file.ts'
import { cluster, sentinel } from './redis-groups.ts'
import { redis } from './redis.ts'

/** One environment for each backend that several processes can share. */
export const BACKENDS: readonly Pick<Arena, 'name' | 'open'>[] = [
  file,
  redis,
  etcd,
  postgres,
  mysql,
  mongodb,
]

/** Adds the prerequisites that this machine meets. */
function here<P extends Place>(arena: Arena<P>): AnyArena {
  const has = new Set([...arena.has, ...HERE])
  return any({
    ...arena,
    has,
    clock: HERE.has('clock') ? (rate) => FakeClock.create(rate)! : undefined,
  })
}

export const ARENAS: readonly AnyArena[] = [
  here(file),
  here(redis),
  here(sentinel),
  here(cluster),
  here(etcd),
  here(postgres),
  here(mysql),
  here(mongodb),
]
