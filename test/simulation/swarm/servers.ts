/** The servers of swarm plans. */

import { generateCasPlan } from '../cas/plan.ts'
import { generateEtcdPlan, generateMemberFault } from '../etcd/plan.ts'
import { generateSingleServerPlan } from '../memory/plan.ts'
import { withSlowLinks } from './slow-link.ts'
import { drawMs, type SwarmServer } from './swarm.ts'

export const SWARM_MEMORY: SwarmServer = {
  generateBasePlan: generateSingleServerPlan,
  messageKinds: ['acquire', 'renew', 'release'],
  listFaultKinds: () => ['clock'],
  // A renewal that was lost in silence is resent within the timeout, and its lease counts from the
  // first copy. The other servers' allowances already cover that.
  adaptPlan(plan, { features }) {
    const canLoseMessages =
      features.has('lossy') ||
      features.has('partition') ||
      plan.faults.some((fault) => fault.kind === 'message' && fault.effect.startsWith('lose-'))
    const healMs = canLoseMessages ? plan.processes[0]!.requestTimeoutMs : 0
    return { ...plan, allowance: { ...plan.allowance, healMs } }
  },
}

export const SWARM_CAS: SwarmServer = {
  generateBasePlan: generateCasPlan,
  messageKinds: ['acquire', 'renew', 'release'],
  // Only one clock may be wrong at a time.
  listFaultKinds: (_, { server }) =>
    server.kind === 'memory' && server.maxClockSkewMs ? [] : ['clock'],
  adaptPlan: withSlowLinks,
}

const NO_MEMBER_FAULTS = { election: 0, freeze: 0, restart: 0, reset: 0, away: 0, slow: 0 }

export const SWARM_ETCD: SwarmServer = {
  generateBasePlan: generateEtcdPlan,
  messageKinds: ['acquire', 'acquire', 'renew', 'release', 'read', 'watch'],
  listFaultKinds: () => [...Object.keys(NO_MEMBER_FAULTS), 'election', 'election', 'foreign'],
  generateFault(kind, swarm) {
    const { random, names, ttlMs, base } = swarm
    if (kind === 'foreign') return { kind, atMs: 0, name: random.pick(names), forMs: drawMs(swarm) }
    if (base.server.kind !== 'etcd') throw new Error('expected an etcd plan')
    const { members, electionMs } = base.server
    const weights = { ...NO_MEMBER_FAULTS, [kind]: 1 }
    return generateMemberFault(random, weights, members.length, ttlMs, electionMs, 0)
  },
}
