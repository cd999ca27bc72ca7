/**
 * The round trips and requests that each feature may take, as `npm run bench -- features` counts
 * them. If a change exceeds a budget on purpose, raise it, and give the reason in the commit message.
 *
 * The clients run on real time, so a poll or a stall can add to a sample. A budget therefore limits
 * the least of many samples. It has slack only where a busy machine can change each of them:
 *
 * - The replicas of a tick race for the job.
 * - The concurrent requests of a CLI process reach Redis or etcd one by one.
 * - A holder on etcd watches its keys after 25 ms, as that of a multi-lock or a job may.
 */

import { beforeAll, describe, expect, test } from 'vitest'
import { type FeatureName, FEATURES, listFeatures } from '../harness/costs/features.ts'
import { type Costs, getLeastCosts, sampleCosts } from '../harness/costs/sample-costs.ts'
import {
  METERED_SERVERS,
  type MeteredServer,
  SERVER_KINDS,
  type ServerKind,
} from '../harness/costs/servers.ts'
import { CURRENT_BUILD } from '../harness/costs/stage.ts'
import { Testbed } from '../harness/costs/testbed.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'

type Budget = readonly [roundTrips: number, requests: number]
type Row = readonly [feature: FeatureName, size: number, Partial<Record<ServerKind, Budget>>]

/** A feature has a second row if it could grow with its size. A tick has no round trips. */
const BUDGETS: readonly Row[] = [
  ['lock', 10, { redis: [2, 2], etcd: [2, 2], postgres: [2, 2] }],
  ['try', 3, { redis: [1, 1], etcd: [1, 1], postgres: [1, 1] }],
  ['try', 30, { redis: [1, 1], etcd: [1, 1], postgres: [1, 1] }],
  ['handover', 1, { redis: [2, 2], etcd: [2, 4], postgres: [2, 2] }],
  ['handover', 10, { redis: [2, 2], etcd: [2, 4], postgres: [2, 2] }],
  ['semaphore', 5, { redis: [2, 2], etcd: [3, 3], postgres: [2, 2] }],
  ['semaphore', 50, { redis: [2, 2], etcd: [3, 3], postgres: [2, 2] }],
  ['read-lock', 5, { redis: [2, 2], etcd: [2, 2], postgres: [2, 2] }],
  ['read-lock', 50, { redis: [2, 2], etcd: [2, 2], postgres: [2, 2] }],
  ['multi-lock', 3, { redis: [3, 8], etcd: [3, 11], postgres: [3, 3] }],
  ['multi-lock', 30, { redis: [3, 89], etcd: [3, 67], postgres: [3, 3] }],
  ['election', 10, { redis: [2, 4], etcd: [2, 2], postgres: [3, 4] }],
  ['leader', 3, { redis: [1, 1], etcd: [2, 2], postgres: [1, 1] }],
  ['leader', 30, { redis: [1, 1], etcd: [2, 2], postgres: [1, 1] }],
  ['detached-acquire', 10, { redis: [1, 1], etcd: [2, 2], postgres: [1, 1] }],
  ['detached-renew', 10, { redis: [1, 1], etcd: [4, 4], postgres: [1, 1] }],
  ['detached-release', 10, { redis: [1, 1], etcd: [3, 3], postgres: [1, 1] }],
  ['postgres-guard', 1, { postgres: [4, 6] }],
  ['postgres-guard', 10, { postgres: [4, 6] }],
  ['mysql-guard', 1, { mysql: [7, 7] }],
  ['mysql-guard', 10, { mysql: [7, 7] }],
  ['redis-guard', 1, { redis: [1, 1] }],
  ['redis-guard', 10, { redis: [1, 1] }],
  ['etcd-guard', 1, { etcd: [1, 1] }],
  ['etcd-guard', 10, { etcd: [1, 1] }],
  ['first-job-run', 10, { redis: [9, 10], etcd: [13, 25], postgres: [9, 9] }],
  ['job-run', 10, { redis: [7, 8], etcd: [10, 21], postgres: [7, 7] }],
  ['tick', 1, { redis: [0, 16], etcd: [0, 35], postgres: [0, 12] }],
  ['inspect', 3, { redis: [1, 1], etcd: [2, 5], postgres: [1, 1] }],
  ['inspect', 30, { redis: [1, 1], etcd: [2, 32], postgres: [1, 1] }],
  ['list', 30, { redis: [3, 32], etcd: [4, 36], postgres: [3, 3] }],
  ['list', 300, { redis: [3, 302], etcd: [10, 313], postgres: [3, 3] }],
  ['list-foreign', 3000, { redis: [3, 12] }],
  // Redis's random hash seed decides how many of the seven pages have a lock to inspect.
  ['list-foreign', 30_000, { redis: [15, 18] }],
  ['list-jobs', 3, { redis: [4, 8], etcd: [4, 4], postgres: [4, 4] }],
  ['list-jobs', 30, { redis: [4, 62], etcd: [4, 4], postgres: [4, 4] }],
  ['cli-run', 10, { redis: [6, 5], etcd: [6, 9], postgres: [5, 3] }],
  ['cli-acquire', 10, { redis: [3, 3], etcd: [2, 4], postgres: [3, 1] }],
  ['cli-release', 10, { redis: [3, 3], etcd: [3, 5], postgres: [4, 2] }],
  ['cli-ls', 30, { redis: [9, 36], etcd: [8, 40], postgres: [7, 5] }],
  ['cli-show', 3, { redis: [6, 8], etcd: [5, 9], postgres: [6, 4] }],
  ['cli-job', 10, { redis: [9, 8], etcd: [10, 10], postgres: [8, 6] }],
  ['cli-doctor', 10, { redis: [20, 19], etcd: [23, 30], postgres: [14, 12] }],
  ['ui-overview', 30, { redis: [4, 35], etcd: [5, 38], postgres: [6, 6] }],
  ['ui-overview', 300, { redis: [4, 305], etcd: [11, 315], postgres: [6, 6] }],
  ['ui-detail', 3, { redis: [4, 6], etcd: [5, 12], postgres: [6, 6] }],
  ['ui-detail', 30, { redis: [4, 6], etcd: [5, 39], postgres: [6, 6] }],
  ['ui-release', 10, { redis: [5, 5], etcd: [11, 11], postgres: [5, 5] }],
]

const MAX_SAMPLES = 20

describe.each(SERVER_KINDS.filter((kind) => !METERED_SERVERS[kind].isMissing))('%s', (kind) => {
  let server: MeteredServer
  beforeAll(async () => {
    server = await METERED_SERVERS[kind].start()
    return () => server.end()
  })
  const rows = BUDGETS.flatMap(([name, size, { [kind]: budget }]) =>
    budget ? [{ name, size, budget }] : [],
  )

  test('each feature has a budget', () => {
    expect([...new Set(rows.map(({ name }) => name))]).toEqual(listFeatures(kind))
  })

  test.for(rows)('$name with N = $size is within its budget', async ({ name, size, budget }) => {
    const [maxRoundTrips, maxRequests] = budget
    const feature = FEATURES[name]
    const testbed = closeAfterTest(new Testbed(server))
    await feature.fill?.(testbed, size)
    const samples: Costs[] = []
    for await (const costs of sampleCosts(feature, { testbed, size, build: CURRENT_BUILD })) {
      if (samples.push(costs) === MAX_SAMPLES) break
      // More samples could only lower the least counts.
      const { roundTrips = 0, requests = 0 } = getLeastCosts(samples)
      if (roundTrips <= maxRoundTrips && requests <= maxRequests) break
    }
    const { roundTrips = 0, requests = 0 } = getLeastCosts(samples)
    expect.soft(roundTrips, 'round trips').toBeLessThanOrEqual(maxRoundTrips)
    expect.soft(requests, 'requests').toBeLessThanOrEqual(maxRequests)
    // A meter that counts nothing would pass every budget.
    expect([roundTrips > 0, requests > 0], 'are counted').toEqual([maxRoundTrips > 0, true])
  })
})
