/** Generates a single-server plan from a seed. */

import {
  DRIFT,
  type FaultPlan,
  generateProcess,
  isEverSuspended,
  type Network,
  type Plan,
  type ProcessPlan,
} from '../plan.ts'
import { Random } from '../random.ts'

type FaultProfile = Readonly<
  Record<'message' | 'pause' | 'sleep' | 'jump' | 'crash' | 'partition' | 'evict', number>
>

/**
 * The relative frequency of each fault. A profile is either a mix or dominated by one kind, which
 * exposes bugs that need two faults of the same kind.
 */
const FAULT_PROFILES = {
  mixed: { message: 12, pause: 3, sleep: 2, jump: 1, crash: 3, partition: 3, evict: 1 },
  network: { message: 20, pause: 1, sleep: 0, jump: 0, crash: 1, partition: 4, evict: 0 },
  clocks: { message: 3, pause: 4, sleep: 4, jump: 12, crash: 0, partition: 1, evict: 0 },
  operators: { message: 6, pause: 5, sleep: 1, jump: 0, crash: 4, partition: 2, evict: 12 },
} as const

/** Far longer than a lease. Tombstones still outlast a few of these (`TOMBSTONE_TTL_MS`). */
const LONG_JUMP_MS = 90_000

/** The server loses its data in one out of this many schedules. */
const DATA_LOSS_PERIOD = 6

export function generateMemoryPlan(seed: number): Plan {
  const plan = generateSingleServerPlan(seed)
  if (seed % DATA_LOSS_PERIOD > 0) return withClockJumps(plan)
  // Holders notice within the grace period only if no other fault delays them.
  const network = { ...plan.network, tailRate: 0, lossRate: 0, duplicateRate: 0 }
  const atMs = new Random(seed, 8).between(0, plan.faultsUntilMs)
  return { ...plan, network, faults: [{ kind: 'forget', node: 0, atMs }] }
}

/**
 * Adds jumps of the server's clock to a short plan. Only one clock may be wrong at a time, so no
 * other clock jumps then. After a forward jump, a lease is measured from its holder's wall clock to
 * another client's. Those get a drift of 0 here, which time-scale.ts raises to just below the margin.
 */
export function withClockJumps(plan: Plan): Plan {
  const { seed, faults, faultsUntilMs, processes } = plan
  if (faultsUntilMs > 2000 || faults.some(({ kind }) => kind === 'jump' || kind === 'sleep'))
    return plan
  const random = new Random(seed, 7)
  const ttlMs = processes[0]!.claimTimeoutMs
  // Two forward jumps within one lease can cause two holders.
  const jumps = [
    random.pick([LONG_JUMP_MS, ttlMs / 30, ttlMs / 2, ttlMs, 2 * ttlMs]),
    random.pick([-LONG_JUMP_MS, -ttlMs]),
  ]
    .slice(...random.pick([[0], [1], [0, 1]]))
    .map((byMs) => ({ kind: 'clock', atMs: random.between(0, faultsUntilMs), byMs }) as const)
  const jumpsForward = jumps.some(({ byMs }) => byMs > 0)
  return {
    ...plan,
    processes: jumpsForward ? processes.map((process) => ({ ...process, drift: 0 })) : processes,
    faults: [...faults, ...jumps],
  }
}

/** Generates a plan for a single server that never loses its data. */
export function generateSingleServerPlan(seed: number): Plan {
  const random = new Random(seed)
  const isLong = random.chance(0.2)
  const faultsUntilMs = isLong ? random.between(5000, 12_000) : random.between(600, 1500)
  const ttlMs = random.pick(isLong ? [300, 500, 1000, 2000, 3000] : [220, 300, 450, 700, 1200])
  const network = generateNetwork(random, ttlMs)
  const names = isLong && random.chance(0.5) ? ['a', 'b'] : ['a']
  const dominantPrimitive = random.weighted({ mutex: 5, rw: 3, semaphore: 2 })
  const processes = Array.from(
    { length: isLong ? random.integer(2, 5) : random.integer(2, 3) },
    (_, index) =>
      generateProcess(new Random(seed, 1, index), index + 1, {
        isLong,
        ttlMs,
        names,
        dominantPrimitive,
        faultsUntilMs,
      }),
  )
  const faultRandom = new Random(seed, 2)
  const profile =
    FAULT_PROFILES[faultRandom.weighted({ mixed: 5, network: 2, clocks: 1, operators: 1 })]
  const faults = Array.from(
    { length: isLong ? faultRandom.integer(3, 12) : faultRandom.integer(1, 5) },
    () => generateFault(faultRandom, profile, processes, names, ttlMs, faultsUntilMs),
  )
  return {
    seed,
    faultsUntilMs,
    server: { kind: 'memory', drift: random.pick([-DRIFT, DRIFT]) },
    allowance: {
      healMs: 0,
      claimTimeoutMs: 0,
      noticeMs: 0,
      releaseRoundTrips: 2,
      releaseMs: 0,
      // The event, the rest of a command in flight, and the claim.
      wakeupMs: 5 * (network.delayMs + network.jitterMs),
    },
    network,
    processes,
    faults: faults.filter(
      (fault) => fault.kind !== 'jump' || !isEverSuspended(faults, fault.process),
    ),
  }
}

export function generateNetwork(random: Random, ttlMs: number): Network {
  return {
    delayMs: random.pick([1, 2, 5, 10]),
    jitterMs: random.pick([1, 5, 20]),
    tailRate: random.pick([0, 0, 0.02, 0.1]),
    tailMs: ttlMs * random.between(0.2, 1.3),
    lossRate: random.pick([0, 0, 0.01, 0.05]),
    duplicateRate: random.pick([0, 0, 0.05, 0.3]),
    silentRate: 0.6,
    wakeLossRate: random.pick([0, 0, 0, 0.2, 1]),
    wakeLateRate: random.pick([0, 0, 0.1, 0.5]),
    wakeMisdeliveryRate: random.pick([0, 0, 0.2, 0.6]),
  }
}

const WAKE_FAULTS = ['lose-request', 'late-request', 'again', 'astray'] as const
const CALL_FAULTS = ['lose-request', 'lose-reply', 'late-request', 'late-reply', 'again'] as const
const ACQUIRE_FAULTS = ['late-request', 'late-reply', 'again', 'evict-again'] as const

/** Generates a message fault or a process fault. */
export function generateFault(
  random: Random,
  profile: FaultProfile,
  processes: readonly ProcessPlan[],
  names: readonly string[],
  ttlMs: number,
  untilMs: number,
): FaultPlan {
  const process = random.pick(processes).name
  const atMs = random.between(0, untilMs)
  switch (random.weighted(profile)) {
    case 'pause':
      return { kind: 'pause', process, atMs, forMs: ttlMs * random.between(0.2, 2) }
    case 'sleep':
      return { kind: 'sleep', process, atMs, forMs: 40 + ttlMs * random.between(0.2, 2) }
    case 'jump':
      return { kind: 'jump', process, atMs, byMs: random.pick([-5000, -60, 30, ttlMs, 2 * ttlMs]) }
    case 'crash':
      return { kind: 'crash', process, atMs, restartAfterMs: random.between(0, ttlMs) }
    case 'partition': {
      const direction = random.pick(['both', 'requests', 'replies'] as const)
      return {
        kind: 'partition',
        process,
        atMs,
        forMs: ttlMs * random.between(0.3, 1.5),
        direction,
      }
    }
    case 'evict':
      return { kind: 'evict', name: random.pick(names), atMs }
    case 'message': {
      // In schedules with force releases, older `acquire` commands are delayed or duplicated.
      const op = random.weighted({
        acquire: profile.evict > 5 ? 15 : 3,
        renew: 5,
        release: 3,
        wake: 3,
      })
      const effect = random.pick(
        op === 'wake'
          ? WAKE_FAULTS
          : profile.evict > 5 && op === 'acquire'
            ? ACQUIRE_FAULTS
            : CALL_FAULTS,
      )
      // Delay the message by about one TTL, so that it arrives before the lease expires, just
      // after, or once the next client holds the lock.
      return {
        kind: 'message',
        process,
        op,
        messageNumber: random.integer(1, 6),
        effect,
        ms: ttlMs * random.between(0.3, 1.4),
      }
    }
  }
}
