/** All environments that `npm run verify` tests. */

import { FakeClock } from '../../harness/clocks/fake-clock.ts'
import { KubernetesServer } from '../../harness/servers/kubernetes.ts'
import type { Environment, Deployment } from '../fault-injection/run-test.ts'
import { type AnyEnvironment, toAnyEnvironment } from '../fault-injection/verify.ts'
import { isDatabaseMissing, mongodb, mysql, postgres } from './databases.ts'
import { etcd } from './etcd.ts'
import { file } from './file.ts'
import { kubernetes } from './kubernetes.ts'
import { withPlainKeys } from './plain-keys.ts'
import { MET_PREREQUISITES } from './prerequisites.ts'
import { cluster, sentinel } from './redis-groups.ts'
import { redis } from './redis.ts'

/** One environment for each built-in backend that several processes can share. */
export const BACKENDS: readonly Pick<Environment, 'name' | 'open'>[] = [
  file,
  redis,
  etcd,
  postgres,
  mysql,
  mongodb,
]

/** Adds the prerequisites that this machine meets. */
function withHostPrerequisites<P extends Deployment>(environment: Environment<P>): AnyEnvironment {
  const prerequisites = new Set([...environment.prerequisites, ...MET_PREREQUISITES])
  return toAnyEnvironment({
    ...environment,
    prerequisites,
    clock: MET_PREREQUISITES.has('clock') ? (rate) => FakeClock.create(rate)! : undefined,
  })
}

export const ENVIRONMENTS: readonly AnyEnvironment[] = [
  withHostPrerequisites(file),
  withHostPrerequisites(redis),
  withHostPrerequisites(sentinel),
  withHostPrerequisites(cluster),
  withHostPrerequisites(etcd),
  withHostPrerequisites(postgres),
  withHostPrerequisites(mysql),
  withHostPrerequisites(mongodb),
  withHostPrerequisites(kubernetes),
]

/** These run only on request. */
export const PLAIN_KEYS_ENVIRONMENTS: readonly AnyEnvironment[] = [
  withHostPrerequisites(withPlainKeys(redis)),
  withHostPrerequisites(withPlainKeys(sentinel)),
  withHostPrerequisites(withPlainKeys(cluster)),
]

/** Returns whether the server of an environment is not installed, and prints a warning if so. */
export function isMissing(name: string): boolean {
  return name === kubernetes.name ? KubernetesServer.isMissing() : isDatabaseMissing(name)
}
