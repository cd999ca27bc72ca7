/**
 * Times the recovery from single faults, in one fixed workload. A scan does not time a call that a
 * fault may have delayed, because it cannot know a limit for every mix of faults.
 *
 * Leases are far longer than most budgets, so a request that is left to expire exceeds them.
 */

import type { ServerName } from './fault-effects.ts'
import type { Library } from './library.ts'
import type { FaultPlan, MessageFault, Plan, ServerPlan, TaskPlan } from './plan.ts'
import { runPlan } from './run.ts'

interface Scenario {
  /** For each server that has this fault, how long the lock may stay unused although it is wanted. */
  readonly budgetsMs: Partial<Record<ServerName, number>>
  /** The faults of each schedule. */
  readonly variants: readonly FaultPlan[][]
  readonly isSilent?: boolean
  /** By default, it is so long that a waiter must not depend on it. */
  readonly claimTimeoutMs?: number
}

export const TASK: TaskPlan = {
  gapMs: 0,
  primitive: 'mutex',
  name: 'a',
  permits: 1,
  ttlMs: 30_000,
  marginMs: 3000,
  waitMs: Infinity,
  abortAfterMs: undefined,
  holdMs: 300,
  accesses: 0,
  thinkMs: 0,
  assertsHeld: true,
  api: 'acquire',
  renewalFraction: 0,
  jobPeriodMs: 0,
  maxHoldMs: undefined,
}
/** `p0` is the first holder, and `p1` gives up its first call. */
const LANES = [
  [TASK, TASK],
  [{ ...TASK, gapMs: 100, abortAfterMs: 30 }, TASK, TASK],
]
/** During the first `acquire` of `p1`, two holds and two handovers. */
const FAULT_TIMES_MS = [105, 200, 330, 335, 340, 500, 660, 665, 670]
const FAULTS_UNTIL_MS = 40_000
const NETWORK = {
  delayMs: 5,
  jitterMs: 1,
  tailRate: 0,
  tailMs: 0,
  lossRate: 0,
  duplicateRate: 0,
  wakeLossRate: 0,
  wakeLateRate: 0,
  wakeMisdeliveryRate: 0,
}
const LOSSES = ['lose-request', 'lose-reply'] as const

export const SCENARIOS = {
  'a lost, late or repeated message': {
    budgetsMs: { memory: 500, cas: 500, etcd: 1000, redis: 1000 },
    variants: hitMessages([...LOSSES, 'late-request', 'again'], [[1], [2], [2, 3]]),
  },
  'a silent drop': {
    // The simulated store has no connection to replace, so its request has to time out.
    budgetsMs: { memory: 2000, cas: 5500, etcd: 2000, redis: 2000 },
    variants: hitMessages(LOSSES, [[2]]),
    isSilent: true,
  },
  'a reset': {
    budgetsMs: { etcd: 1000, redis: 1000 },
    variants: FAULT_TIMES_MS.map((atMs) => [{ kind: 'reset', atMs }]),
  },
  'an election': {
    budgetsMs: { etcd: 1000 },
    variants: FAULT_TIMES_MS.map((atMs) => [{ kind: 'election', atMs, gapMs: 200, downMs: 0 }]),
  },
  'a failover': {
    // The lock delay of 2 s, and the budget of a reset.
    budgetsMs: { redis: 3000 },
    variants: FAULT_TIMES_MS.map((atMs) => [{ kind: 'failover', atMs, lagMs: 0, downMs: 100 }]),
  },
  'a partition of 1 s': {
    budgetsMs: { memory: 2500, cas: 2500, etcd: 2500, redis: 2500 },
    variants: ['p0', 'p1'].flatMap((process) =>
      (['requests', 'replies'] as const).map((direction): FaultPlan[] => [
        { kind: 'partition', process, atMs: 300, forMs: 1000, direction },
      ]),
    ),
  },
  'replies that take 1.9 s': {
    // A handover takes several round trips.
    budgetsMs: { memory: 4000, cas: 13_000, etcd: 10_000, redis: 6000 },
    variants: [200, 500].map((atMs) => [{ kind: 'slow-replies', atMs, forMs: 30_000, byMs: 1900 }]),
  },
  // The last two have the limits of docs/guarantees.md#recovery-time.
  'a dead holder': {
    budgetsMs: { memory: 30_000, cas: 30_000, etcd: 30_000, redis: 30_000 },
    variants: [[{ kind: 'crash', process: 'p0', atMs: 300, restartAfterMs: FAULTS_UNTIL_MS }]],
  },
  'a dead waiter': {
    budgetsMs: { memory: 2000, cas: 2000, etcd: 3500, redis: 2000 },
    variants: [[{ kind: 'crash', process: 'p1', atMs: 300, restartAfterMs: FAULTS_UNTIL_MS }]],
    claimTimeoutMs: 1500,
  },
} satisfies Record<string, Scenario>

const SERVERS: Record<ServerName, ServerPlan> = {
  memory: { kind: 'memory', drift: 0 },
  cas: {
    kind: 'memory',
    drift: 0,
    isDocumentStore: true,
    databaseTimeoutMs: 5000,
    maxClockSkewMs: 0,
  },
  redis: { kind: 'redis', drift: 0, replicas: 0, hasPlainKeys: false },
  etcd: {
    kind: 'etcd',
    members: [{ drift: 0 }, { drift: 0 }, { drift: 0 }],
    triggeredFaults: [],
    electionMs: 200,
    checkEveryMs: 50,
    silenceMs: 30_000,
  },
}

/** Runs each variant on each server, and describes what was too slow or has failed. */
export async function checkRecovery(scenario: Scenario, library: Library): Promise<string[]> {
  const problems: string[] = []
  for (const [server, budgetMs] of Object.entries(scenario.budgetsMs))
    for (const faults of scenario.variants) {
      const report = (text: string): void =>
        void problems.push(`${server}: ${text}, after ${JSON.stringify(faults)}`)
      const plan = createPlan(server as ServerName, scenario, faults)
      const { events, violations } = await runPlan(plan, library, { hasTimedRound: false })
      for (const { text } of violations) report(text)
      let freedAt = 0
      // A restarted process has a slash in its name, and starts after the others are done.
      for (const event of events.filter(({ process }) => !process.includes('/'))) {
        if (event.kind === 'released' || event.kind === 'crash') freedAt = event.at
        if (event.kind === 'granted' && event.at - freedAt > budgetMs)
          report(`the lock was unused for ${Math.round(event.at - freedAt)} ms`)
        if (event.kind === 'lost') report(`${event.hold} lost its lease`)
        if (event.kind === 'acquire-failed' && event.hold !== 'p1.1')
          report(`${event.hold} failed with ${event.code}`)
      }
    }
  return problems
}

function createPlan(server: ServerName, scenario: Scenario, faults: FaultPlan[]): Plan {
  const { isSilent, claimTimeoutMs = 30_000 } = scenario
  return {
    seed: 1,
    faults,
    faultsUntilMs: FAULTS_UNTIL_MS,
    server: SERVERS[server],
    allowance: { healMs: 0, claimTimeoutMs: 0, noticeMs: 0, releaseRoundTrips: 10, releaseMs: 0 },
    network: { ...NETWORK, silentRate: isSilent ? 1 : 0 },
    processes: LANES.map((lane, stream) => ({
      name: `p${stream}`,
      stream,
      startAtMs: 0,
      drift: 0,
      claimTimeoutMs,
      waiterTtlMs: 120_000,
      requestTimeoutMs: 5000,
      sendsBatches: true,
      lanes: [lane],
    })),
  }
}

/** Hits the messages of `p1` with these numbers, for each kind of message and each effect. */
function hitMessages(
  effects: readonly MessageFault['effect'][],
  numberLists: readonly number[][],
): MessageFault[][] {
  return (['acquire', 'renew', 'release'] as const).flatMap((op) =>
    effects.flatMap((effect) => {
      const fault = { kind: 'message', process: 'p1', op, effect, ms: 100, isOnce: true } as const
      return numberLists.map((list) => list.map((messageNumber) => ({ ...fault, messageNumber })))
    }),
  )
}
