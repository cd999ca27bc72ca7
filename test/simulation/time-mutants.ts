/** Bugs that no schedule of a few seconds can show. See time-scale.ts. */

import type { Mutant } from './mutant.ts'

const QUEUE_LUA = 'backends/redis/queue/queue.lua'

/** By the name of the model that catches them. */
export const TIME_MUTANTS: Readonly<Record<string, readonly Mutant[]>> = {
  redis: [
    {
      name: 'key-expires-under-long-lease',
      description: 'the fast path keeps its key for two days, even under a longer lease',
      patches: [{ file: QUEUE_LUA, find: ' and ttl < LEASE_RETENTION', replace: '' }],
      maxSeeds: 1000,
    },
    {
      name: 'detached-key-expires-early',
      description: 'the hour for which Redis keeps a detached lease starts at its grant',
      patches: [{ file: QUEUE_LUA, find: '(ttl + SHORT_RETENTION', replace: '(SHORT_RETENTION' }],
      maxSeeds: 2000,
      firstSeed: 806,
    },
  ],
  'swarm-cas': [
    {
      name: 'document-expires-under-long-lease',
      description: 'a store may delete a document a day after its last write',
      patches: [
        {
          file: 'store/document-cache.ts',
          find: 'stored.endsAt + RETENTION_MS',
          replace: 'copy.now.wallMs + RETENTION_MS',
        },
      ],
      maxSeeds: 1000,
    },
  ],
  'swarm-memory': [
    {
      name: 'default-margin-is-capped',
      description: 'the default margin is at most 5 s, which the drift of a long lease exceeds',
      patches: [
        {
          file: 'core/request/validity.ts',
          find: 'Math.max(ttlMs / TTL_TO_MARGIN_RATIO,',
          replace: 'Math.max(Math.min(ttlMs / TTL_TO_MARGIN_RATIO, 5000),',
        },
      ],
      maxSeeds: 1000,
    },
  ],
  table: [
    {
      name: 'long-lease-overflows-in-jump',
      description: "after a jump of the server's clock, a lease of over 2^31 ms counts as expired",
      patches: [
        {
          file: 'queue/expiry.ts',
          find: 'return leaseMs - Math.max(0, clientWallMs',
          replace: 'return (leaseMs | 0) - Math.max(0, clientWallMs',
        },
      ],
      maxSeeds: 1000,
    },
  ],
  jobs: [
    {
      name: 'job-history-lasts-an-hour',
      description: 'the record of a job expires after an hour, even if its period is longer',
      patches: [
        {
          file: 'jobs/records.ts',
          find: 'secondOccurrenceAt - at + RECORD_RETENTION_MS',
          replace: '3_600_000',
        },
      ],
      maxSeeds: 1000,
      firstSeed: 598,
    },
  ],
}
