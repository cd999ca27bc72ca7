/** Generates the faults of a swarm plan: few kinds, several of each, and often aimed. */

import { generateFault } from '../memory/plan.ts'
import type { Aim, FaultPlan, MessageFault, ProcessPlan, TimedFault } from '../plan.ts'
import type { Random } from '../random.ts'
import { drawMs, hasJobs, type Swarm, type SwarmServer } from './swarm.ts'

/** The faults that all servers have. A repeated kind is chosen more often. */
const COMMON_KINDS = ['pause', 'crash', 'partition', 'evict', 'evict', 'close', 'jump', 'sleep']
const CLOCK_KINDS = ['clock', 'jump', 'sleep']
const NO_FAULTS = { message: 0, pause: 0, sleep: 0, jump: 0, crash: 0, partition: 0, evict: 0 }
const EFFECTS = { 'lose-request': 1, 'lose-reply': 1, 'late-request': 1, 'late-reply': 1, again: 2 }
/** A short plan has few messages of each kind. */
const MESSAGE_NUMBERS = [1, 2, 3, 4, 5, 6]

/** Chooses up to three kinds of faults. `lossy` stands for an unreliable network. */
export function chooseFaultKinds(
  random: Random,
  features: ReadonlySet<string>,
  serverKinds: readonly string[],
): string[] {
  // A process notices a system suspend only later, and may start a job with an expired lease.
  const choices = [...COMMON_KINDS, ...serverKinds, 'lossy'].filter(
    (kind) => kind !== 'sleep' || !hasJobs(features),
  )
  const kinds = Array.from({ length: random.integer(1, 3) }, () => random.pick(choices))
  // Only one clock may be wrong at a time.
  const clockKind = kinds.find((kind) => CLOCK_KINDS.includes(kind))
  return kinds.filter((kind) => kind === clockKind || !CLOCK_KINDS.includes(kind))
}

export function generateFaults(
  swarm: Swarm,
  server: SwarmServer,
  processes: readonly ProcessPlan[],
): FaultPlan[] {
  const { random, features, base, faultsUntilMs } = swarm
  const lateCopy = features.has('late-copy') ? generateLateCopy(swarm, processes) : []
  // Further faults usually end the request before its copy arrives.
  if (lateCopy.length > 0 && random.chance(0.5)) return lateCopy
  const messageFaults = Array.from({ length: random.integer(0, 2) }, () =>
    generateMessageFaults(swarm, server, processes),
  ).flat()
  const faults: FaultPlan[] = [...lateCopy, ...messageFaults]
  const isAimed = features.has('aimed')
  for (const kind of new Set([...COMMON_KINDS, ...server.listFaultKinds(features, base)])) {
    if (!features.has(kind)) continue
    // Two forward jumps within one lease can cause two holders.
    for (let count = kind === 'clock' ? 1 : random.integer(1, 4); count > 0; count -= 1) {
      const fault = generateTimedFault(kind, swarm, server, processes)
      if (isAimed) faults.push(aimFault(fault, swarm, server, messageFaults.length > 0))
      // Most tasks run early.
      else faults.push({ ...fault, atMs: faultsUntilMs * random.next() ** 2 })
    }
  }
  return faults
}

/** Makes some kinds of messages fail often, all in the same way, like FoundationDB's BUGGIFY. */
function generateMessageFaults(
  swarm: Swarm,
  { messageKinds }: SwarmServer,
  processes: readonly ProcessPlan[],
): MessageFault[] {
  const { random } = swarm
  const effect = random.weighted(EFFECTS)
  const faults: MessageFault[] = []
  for (const op of random.subset(messageKinds, 0.5))
    for (const { name: process } of processes)
      for (const messageNumber of random.subset(MESSAGE_NUMBERS, 0.3))
        faults.push({ kind: 'message', process, op, messageNumber, effect, ms: drawMs(swarm) })
  return faults
}

/** Delays the first copy of an `acquire`, and evicts the holder just before that copy arrives. */
function generateLateCopy(swarm: Swarm, processes: readonly ProcessPlan[]): FaultPlan[] {
  const { random, names, ttlMs, roundTripMs } = swarm
  const process = random.pick(processes).name
  const ms = random.between(0, ttlMs)
  const aim: Aim = { target: 'faulty', messageNumber: 1, offsetMs: -random.between(0, roundTripMs) }
  return [
    // If the copies to all members of etcd were late, the client would give its request up.
    {
      kind: 'message',
      process,
      isOnce: true,
      op: 'acquire',
      messageNumber: 1,
      effect: 'again',
      ms,
    },
    { kind: 'evict', name: random.pick(names), atMs: 0, aim },
  ]
}

/** Generates a fault whose time is not set yet. */
function generateTimedFault(
  kind: string,
  swarm: Swarm,
  server: SwarmServer,
  processes: readonly ProcessPlan[],
): TimedFault {
  const { random, names, ttlMs } = swarm
  if (kind === 'close')
    return { kind, atMs: 0, process: random.pick(processes).name, isSignal: random.chance(0.5) }
  if (kind === 'clock') {
    const byMs = random.pick([1, 1, -1]) * random.pick([90_000, ttlMs, drawMs(swarm)])
    return { kind, atMs: 0, byMs }
  }
  if (server.generateFault && !COMMON_KINDS.includes(kind)) return server.generateFault(kind, swarm)
  const weights = { ...NO_FAULTS, [kind]: 1 }
  return generateFault(random, weights, processes, names, ttlMs, 0) as TimedFault
}

function aimFault(
  fault: TimedFault,
  { random, roundTripMs, faultsUntilMs }: Swarm,
  { messageKinds }: SwarmServer,
  hasFaultyMessages: boolean,
): TimedFault {
  const offsetMs = roundTripMs * random.between(-1, 1)
  const aim: Aim =
    hasFaultyMessages && random.chance(0.5)
      ? { target: 'faulty', messageNumber: random.integer(1, 3), offsetMs }
      : { target: random.pick(messageKinds), messageNumber: random.pick(MESSAGE_NUMBERS), offsetMs }
  // The parity of the time selects the request that `evict` removes: mostly the holder.
  return { ...fault, aim, atMs: 2 * Math.ceil(faultsUntilMs / 2) + random.pick([0, 0, 1]) }
}
