/**
 * Knobs are thresholds of the library that a schedule may shrink, because the real value is too
 * expensive to reach. The idea is FoundationDB's.
 *
 * In `src/`, they are plain constants. `exposeKnobs` makes them variables while a module is loaded:
 * in knob-hook.ts for Node.js, and in vitest.config.ts for Vitest.
 */

import type { Random } from './random.ts'

/** The values that a schedule may draw, by file and constant. */
export type KnobTable = Readonly<Record<string, Readonly<Record<string, readonly number[]>>>>

/** The value of one knob in one schedule. */
export interface Knob {
  readonly file: string
  readonly name: string
  readonly value: number
}

/** The variables of the loaded modules, by file and constant. */
export type KnobVariables = ReadonlyMap<string, Record<string, number> | undefined>

/**
 * These thresholds are no knobs:
 *
 * - A plan sets the dispatcher's window and the waiter slots itself. See load.ts.
 * - A smaller `MAX_RELEASES`, `KEPT_OUTCOME_COUNT`, `MAX_LISTED_WAITERS` or
 *   `MAX_UNCONFIRMED_VERSIONS` would change a promise.
 * - Only stores that are not simulated use `list-unexpired.ts`.
 */
export const COUNT_KNOBS: KnobTable = {
  'store/backend.ts': { MAX_CACHED_DOCUMENTS: [1, 2] },
  'store/batch.ts': {
    MAX_BATCH_SIZE: [2, 3],
    MAX_BATCHED_VALUE_LENGTH: [600],
    MAX_ISOLATED_NAMES: [1],
  },
  'store/document-cache.ts': { BACKLOG_THRESHOLD: [1] },
  'store/poller.ts': { MAX_SINGLE_READS: [1, 2], MAX_BATCH_SIZE: [2] },
  'store/resent-writes.ts': { MAX_RECEIPTS: [1, 2] },
  'store/waiter-monitor.ts': { MAX_WATCH_POSITION: [1, 2] },
  'backends/etcd/grpc/batch.ts': { MAX_BATCH_SIZE: [2, 3], MAX_IN_FLIGHT: [2] },
  'backends/etcd/backend.ts': { LIST_PAGE_SIZE: [1, 2] },
  'backends/etcd/queue/leases.ts': { MAX_KEEP_ALIVE_BATCH_SIZE: [2] },
  'backends/etcd/queue/queues.ts': { SHORT_QUEUE_LENGTH: [2, 4] },
  'backends/etcd/requests/appender.ts': { MAX_GROUP_SIZE: [2, 3] },
  'backends/redis/queue/batch.ts': { MAX_COMMANDS_PER_CALL: [1, 2, 3] },
  'backends/redis/queue/keys.ts': { MAX_CACHED_NAMES: [1] },
  'backends/redis/queue/queue.lua': { MAX_HOLDERS_SCANNED: [1, 2], HOLDERS_SAMPLED: [1] },
  'core/lease/data-loss-monitor.ts': { PROBES_PER_CHECK: [1, 2] },
  'core/lease/lease-renewer.ts': { TARGET_BATCH_SIZE: [2], JITTER_THRESHOLD: [0, 2] },
  'core/lease/release-replayer.ts': { BATCH_SIZE: [1, 2] },
  'core/shutdown/shutdown.ts': { REJECTIONS_PER_TICK: [1] },
  'core/dispatch/dispatcher.ts': { EAGER_BATCH_SIZE: [2, 3] },
  'core/dispatch/shard-breaker.ts': { MAX_TRIAL_COMMANDS: [1] },
  'core/dispatch/progress-tracker.ts': { PING_NAME_COUNT: [2] },
  'core/wait/attempt.ts': { MANY_REQUESTS: [1, 2] },
  'core/wait/give-up.ts': { CROWDED_QUEUE_LENGTH: [1, 2] },
  'core/wait/blocker-sampler.ts': { MAX_BLOCKERS_PER_SAMPLE: [1] },
  'core/wait/limit-monitor.ts': { MAX_NAMES: [1] },
  'core/wait/wait-cause.ts': { MIN_OVERLOAD_WAITERS: [1] },
  'jobs/coordinator.ts': { MAX_SERVED_TRIGGERS: [1] },
  'primitives/multi-acquisition.ts': { MIN_LOOKAHEAD: [3] },
  'core/deadlock-detector.ts': { SEARCH_LIMIT: [2] },
}

/** Long schedules cross these thresholds too, but rarely in the middle of a race. */
export const TIME_KNOBS: KnobTable = {
  'store/batch.ts': { PAUSE_AFTER_ERROR_MS: [20, 300] },
  // The shortest leases leave no time for a read before each renewal.
  'store/document-cache.ts': { CACHE_TTL_MS: [300, 1000] },
  'backends/etcd/grpc/watches.ts': { STREAM_IDLE_MS: [1, 50] },
  'backends/etcd/backend.ts': { CONTENTION_TTL_MS: [50] },
  'backends/etcd/notifications/queue-cache.ts': { CACHE_IDLE_MS: [1, 50] },
  'core/request/owner-info.ts': { LONG_HOLD_MS: [100] },
  'core/wait/limit-monitor.ts': { READ_INTERVAL_MS: [200] },
  'connect/config.ts': { SLOW_ACQUIRE_AFTER_MS: [100], SLOW_ACQUIRE_INTERVAL_MS: [300] },
  'jobs/scheduler.ts': { MAX_POLL_INTERVAL_MS: [700], RUNNING_POLL_INTERVAL_MS: [300] },
}

const TABLES = [COUNT_KNOBS, TIME_KNOBS]

export const KNOB_FILES: readonly string[] = [...new Set(TABLES.flatMap(Object.keys))]

export function listKnobNames(file: string): string[] {
  return TABLES.flatMap((table) => Object.keys(table[file] ?? {}))
}

/** Shrinks each knob of a table with this probability. */
export function drawKnobs(random: Random, table: KnobTable, probability: number): Knob[] {
  const knobs = Object.entries(table).flatMap(([file, constants]) =>
    Object.entries(constants).map(([name, values]) => ({ file, name, value: random.pick(values) })),
  )
  return random.subset(knobs, probability)
}

/** Matches the keyword that declares a constant at the top level, in TypeScript or Lua. */
export function matchDeclaration(name: string): RegExp {
  return new RegExp(`(?<=^(?:export )?)(?:const|local)(?= ${name}\\b)`, 'm')
}

/**
 * Returns a module's source with the further export `knobs`, or `undefined` if it has none. No code
 * moves, so that stack traces and coverage stay right.
 */
export function exposeKnobs(path: string, source: string): string | undefined {
  const file = KNOB_FILES.find((each) => path.endsWith(`/src/${each}`))
  if (file === undefined) return undefined
  // A mutant may have removed a constant. knobs.test.ts checks that the real sources have each.
  const names = listKnobNames(file).filter((name) => matchDeclaration(name).test(source))
  const mutable = names.reduce(
    (text, name) => text.replace(matchDeclaration(name), 'let  '),
    source,
  )
  const accessors = names.map(
    (name) => `get ${name}() { return ${name} }, set ${name}(value) { ${name} = value }`,
  )
  return `${mutable}\nexport const knobs = { ${accessors.join(', ')} }\n`
}

/** Sets the knobs of the modules, and returns a function that restores them. */
export function setKnobs(variables: KnobVariables, knobs: readonly Knob[]): () => void {
  const previous = knobs
    .filter(({ file }) => !isScript(file))
    .map(({ file, name, value }) => {
      const module = variables.get(file)
      if (!module) throw new Error(`${file} was loaded without its knobs; see knobs.ts`)
      const before = { file, name, value: module[name]! }
      module[name] = value
      return before
    })
  return () => void setKnobs(variables, previous.toReversed())
}

/** Returns the source of a Lua script with these knobs. */
export function setScriptKnobs(source: string, knobs: readonly Knob[]): string {
  return knobs
    .filter(({ file }) => isScript(file))
    .reduce(
      (text, { name, value }) =>
        text.replace(new RegExp(`^local ${name} = .*`, 'm'), `local ${name} = ${value}`),
      source,
    )
}

export function isScript(file: string): boolean {
  return file.endsWith('.lua')
}
