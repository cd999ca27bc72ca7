/**
 * Draws a schedule of etcd from its seed. It has the faults of a single coordinator, and those of a cluster: members are away, die or
 * stand still, leaders change, and all connections are reset.
 *
 * Rare faults are frequent here:
 *
 * - The leader changes right after a keep-alive.
 * - A leader stands still for just longer than a lease, and goes on while others hold.
 * - A watch is lost when it has something to tell.
 */
import { faultOf, networkOf } from '../memory/plan.ts'
import type {
  EtcdFault,
  FaultPlan,
  MessageFault,
  Network,
  Plan,
  ProcessPlan,
  TaskPlan,
} from '../plan.ts'
import { DRIFT, longer, processOf, sleeps } from '../plan.ts'
import { Random } from '../random.ts'

export interface EtcdPlan {
  readonly kind: 'etcd'
  /** The first member is the leader at first. */
  readonly members: readonly { readonly drift: number }[]
  readonly electionMs: number
  /** How often the leader checks whether a lease has ended. */
  readonly checkEveryMs: number
  /** A connection that is silent for so long is lost. */
  readonly silenceMs: number
  /** Faults that happen right after a message. Each message whose fault is `forget` causes the next one. */
  readonly behind: readonly EtcdFault[]
  /** Keep-alives are cancelled and watches are renumbered, as by `etcd grpc-proxy`. */
  readonly isProxied?: boolean
  /** The share of watch responses that also report the deletion of a key that still exists. */
  readonly falseDeleteRate?: number
}

/** Keeps the random numbers of these plans apart from those of other models. */
const FAMILY = 3000

/**
 * How often each fault of a member is drawn.
 *
 * `frozen`: leaders stand still, and little else happens, so that the consequences show. `cut`: answers are late, and then nothing gets
 * through.
 */
const WEATHER = {
  kept: { election: 3, freeze: 0, restart: 1, reset: 3, away: 4, slow: 2 },
  elections: { election: 10, freeze: 0, restart: 1, reset: 1, away: 1, slow: 1 },
  frozen: { election: 0, freeze: 1, restart: 0, reset: 0, away: 0, slow: 0 },
  cut: { election: 1, freeze: 0, restart: 0, reset: 1, away: 1, slow: 0 },
  alone: { election: 2, freeze: 1, restart: 2, reset: 2, away: 2, slow: 1 },
} as const

type Weather = keyof typeof WEATHER

/** How often each fault is drawn that does not concern members. */
const OTHERS = {
  message: 14,
  pause: 3,
  sleep: 1,
  jump: 1,
  crash: 2,
  partition: 3,
  evict: 1,
} as const

/** The backend takes this time before it checks whether a watch has told everything, and before it opens a lost watch again. */
const VERIFIES_MS = 1500
const OPENS_MS = 1000
/** After this time a holder has a watch that has caught up, so it hears of its loss at once. */
const WATCHED_MS = 25 + 100

export function etcdPlanOf(seed: number): Plan {
  const random = new Random(seed, FAMILY)
  const weather: Weather = random.weighted({ kept: 5, elections: 4, frozen: 4, cut: 3, alone: 1 })
  const long = random.chance(0.2)
  const ttlMs = random.pick([700, 1000, 1500, 2000, 3000])
  const faultsUntilMs = ttlMs * (long ? random.between(5, 9) : random.between(2, 4))
  const electionMs = random.pick([100, 200, 500])
  const isQuiet = weather === 'frozen' && random.chance(0.6)
  const network = isQuiet ? quiet(random) : { ...networkOf(random, ttlMs), doubleRate: 0 }
  const names = long && random.chance(0.5) ? ['a', 'b'] : ['a']
  const leaning = random.weighted({ mutex: 5, rw: 4, semaphore: 2 })
  const processes = Array.from(
    { length: long ? random.whole(2, 5) : random.whole(2, 3) },
    (_, index) => {
      const own = new Random(seed, FAMILY, 1, index)
      const plan = processOf(own, index + 1, { long, ttlMs, names, leaning, faultsUntilMs })
      const claimTimeoutMs = ttlMs * own.pick([0.2, 0.5, 1, 2])
      const fit = (task: TaskPlan): TaskPlan => {
        const varied = longer(own, resting(own, task))
        // A waiter may come to hold for as long as its place was kept. Some of that time must be left beside its margin.
        const marginMs = Math.min(task.marginMs, claimTimeoutMs / 3)
        return { ...(weather === 'cut' ? hasty(own, varied) : varied), marginMs }
      }
      const lanes = plan.lanes.map((lane) => lane.map(fit))
      return {
        ...plan,
        lanes,
        waiterTtlMs: claimTimeoutMs,
        claimTimeoutMs,
        requestTimeoutMs: own.pick([3000, 5000]),
      }
    },
  )
  const wide = new Random(seed, FAMILY, 2)
  const members = Array.from({ length: weather === 'alone' ? 1 : 3 }, () => ({
    drift: wide.pick([-DRIFT, DRIFT]),
  }))
  const member = (): EtcdFault =>
    memberFaultOf(wide, weather, members.length, ttlMs, electionMs, faultsUntilMs)
  const faults = isQuiet
    ? [member()]
    : [
        ...Array.from({ length: long ? wide.whole(2, 8) : wide.whole(1, 4) }, () =>
          onceOnly(faultOf(wide, OTHERS, processes, names, ttlMs, faultsUntilMs)),
        ),
        ...(weather === 'cut' ? processes.flatMap((each) => lateAndCut(wide, each, ttlMs)) : []),
        ...Array.from({ length: long ? wide.whole(1, 4) : wide.whole(0, 2) }, member),
        ...Array.from({ length: long ? wide.whole(1, 4) : wide.whole(0, 2) }, () =>
          behindOf(wide, processes),
        ),
      ]
  const behind = Array.from({ length: 4 }, member)
  const checkEveryMs = wide.pick([1, 50, 500])
  const proxy = new Random(seed, FAMILY, 3)
  const wayMs = 2 * (network.delayMs + network.jitterMs)
  return {
    seed,
    faultsUntilMs,
    site: {
      kind: 'etcd',
      members,
      electionMs,
      checkEveryMs,
      silenceMs: ttlMs * wide.between(0.3, 1.5),
      behind,
      isProxied: proxy.chance(0.2),
      falseDeleteRate: !isQuiet && proxy.chance(0.2) ? 0.3 : 0,
    },
    allowance: {
      // After a change of leaders, all leases begin anew.
      healMs: 3 * electionMs + OPENS_MS + VERIFIES_MS + 1000,
      claimTimeoutMs: 1000 + checkEveryMs + electionMs + ttlMs,
      noticeMs: VERIFIES_MS + OPENS_MS,
      leaveWays: 6,
      leaveMs: 100,
      // The backend answers a renewal without asking while the lease lasts for longer anyway. etcd counts that in whole seconds.
      renewedMs: 1000,
      ...(isQuiet ? { goneMs: WATCHED_MS + 4 * wayMs } : {}),
    },
    network,
    processes,
    faults: faults.filter((fault) => fault.kind !== 'jump' || !sleeps(faults, fault.process)),
  }
}

/** A connection delivers no message twice. Instead, the client asks again when an answer is lost. */
function onceOnly(fault: FaultPlan): FaultPlan {
  if (fault.kind !== 'message' || (fault.does !== 'again' && fault.does !== 'astray')) return fault
  return { ...fault, does: 'lose-reply' }
}

/** A network that loses nothing, and is hardly ever late. */
function quiet(random: Random): Network {
  return {
    delayMs: random.pick([1, 2, 5]),
    jitterMs: random.pick([1, 5]),
    tailRate: 0,
    tailMs: 0,
    lossRate: 0,
    doubleRate: 0,
    silentRate: 0,
    wakeLossRate: 0,
    wakeLateRate: 0,
    wakeAstrayRate: 0,
  }
}

/** Some tasks rest for so long that their lease has hardly any time left when it is needed again. */
function resting(random: Random, task: TaskPlan): TaskPlan {
  if (!random.chance(0.1)) return task
  const leaseMs = Math.ceil(task.ttlMs / 1000) * 1000
  return { ...task, gapMs: leaseMs * random.between(0.6, 1.05) }
}

/** Some tasks give up before their join has arrived. */
function hasty(random: Random, task: TaskPlan): TaskPlan {
  return random.chance(0.2) ? { ...task, abortAfterMs: random.between(0, 10) } : task
}

/**
 * Late answers and late joins. The effect of a late answer shows only if no other answer follows, so the connection is cut after it. A
 * leave may overtake its own join. The client may then send the join again, two messages later.
 */
function lateAndCut(random: Random, { name: process }: ProcessPlan, ttlMs: number): FaultPlan[] {
  const late = (
    op: 'renew' | 'acquire',
    n: number,
    does: MessageFault['does'],
    ms: number,
  ): FaultPlan => {
    return { kind: 'message', process, op, n, does, ms }
  }
  const n = random.whole(1, 8)
  return [
    late('renew', random.whole(1, 6), 'late-and-cut', ttlMs * random.between(0.2, 0.8)),
    late('acquire', random.whole(1, 6), 'late-and-cut', ttlMs * random.between(0.2, 0.8)),
    late('acquire', n, 'late-request', random.between(5, 30)),
    late('acquire', n + 2, 'late-request', ttlMs * random.between(0.5, 1.5)),
  ]
}

function memberFaultOf(
  random: Random,
  weather: Weather,
  members: number,
  ttlMs: number,
  electionMs: number,
  untilMs: number,
): EtcdFault {
  const atMs = random.between(0, untilMs)
  const forMs = ttlMs * random.between(0.1, 1)
  const node = random.whole(0, members - 1)
  switch (random.weighted(WEATHER[weather])) {
    case 'election': {
      const downMs = random.chance(0.5) ? forMs : 0
      return { kind: 'election', atMs, gapMs: electionMs * random.between(1, 2), downMs }
    }
    case 'freeze': {
      // By then, most leases have ended on the clock of the leader that stands still.
      const leaseMs = Math.ceil(ttlMs / 1000) * 1000
      return {
        kind: 'freeze',
        atMs: atMs / 3,
        forMs: leaseMs * random.between(0.9, 1.4) + electionMs,
      }
    }
    case 'restart':
      return { kind: 'restart', atMs, downMs: forMs }
    case 'reset':
      return { kind: 'reset', atMs }
    case 'away':
      return { kind: 'away', node, atMs, forMs, silent: random.chance(0.5) }
    case 'slow':
      return { kind: 'slow', node, atMs, forMs, byMs: ttlMs * random.between(0.1, 0.6) }
  }
}

/** A message that is carried out and answered. Right after that, the next fault of `behind` happens. */
function behindOf(random: Random, processes: readonly ProcessPlan[]): FaultPlan & MessageFault {
  const op = random.weighted({ renew: 6, acquire: 3, release: 3 } as const)
  return {
    kind: 'message',
    process: random.pick(processes).name,
    op,
    n: random.whole(1, 4),
    does: 'forget',
    ms: 0,
  }
}
