/**
 * Records a lock history and checks it with our checkers and with Porcupine, an independent
 * linearizability checker. Requires Go.
 *
 *   npm run check-history                        100,000 operations on each backend; takes minutes
 *   npm run check-history -- redis etcd          selected backends
 *   npm run check-history -- --operations 5000
 *
 * Clients in this process lock many names. Periodically one client is disconnected or the process
 * is paused, so that leases expire. Violations are then injected into the history. The exit code
 * is 0 if both checkers find all of those, and no others.
 */

import { connect, type Locks } from '../../src/index.ts'
import { hostNow, sleep } from '../harness/clocks/host-clock.ts'
import { exclusion } from '../harness/history/checkers/exclusion.ts'
import { fencingTokenOrder } from '../harness/history/checkers/fencing-token-order.ts'
import { buildHistory, type History, MemoryRecorder } from '../harness/history/history.ts'
import { parseScriptArgs } from '../harness/processes/parse-script-args.ts'
import { pick, createRandom } from '../harness/random.ts'
import { BACKENDS, isMissing } from './environments/index.ts'
import { LeaseRecorder } from './fault-injection/lease-recorder.ts'
import type { RegisterReply } from './fault-injection/register-client.ts'
import type { Deployment } from './fault-injection/run-test.ts'
import {
  runIteration,
  takeOver,
  type WorkloadContext,
  WORKLOADS,
} from './fault-injection/workloads.ts'
import { checkWithPorcupine } from './operations.ts'

const CLIENTS = 3
/**
 * Each client runs `CONCURRENCY` generators, on names from `GROUPS` groups. With fewer names, the
 * databases would mostly serve polls from waiters.
 */
const CONCURRENCY = 8
const GROUPS = 20
const TTL_MS = 2000
/** The time between two faults. */
const FAULT_INTERVAL_MS = 10_000

/** `memory:` has no connection to cut, and all of its clients share one `Locks` instance. */
const MEMORY: (typeof BACKENDS)[number] = {
  name: 'memory',
  open: async () => {
    const url = 'memory:'
    return {
      url,
      createEndpoint: async () => ({ url }),
      recover: async () => {},
      end: async () => {},
    }
  },
}
const ALL = [MEMORY, ...BACKENDS]

const { values, positionals } = parseScriptArgs(import.meta.url, {
  allowPositionals: true,
  options: { operations: { type: 'string', default: '100000' } },
})

/** A stub for the registers. Only the lock history is checked here. */
const result = { accepted: true, version: 0 }
const access = async (): Promise<RegisterReply> => [result, result]
const registers = { read: access, write: access, readStale: access, writeStale: access }

async function recordHistory(deployment: Deployment, operations: number): Promise<History> {
  const recorder = new MemoryRecorder(hostNow)
  // Only one client uses a proxy, because the proxy is slower than the lock.
  const { url, proxy } = await deployment.createEndpoint()
  const open = (at: string): Locks => connect(at, { ttl: TTL_MS })
  const first = open(url)
  const others = Array.from({ length: CLIENTS - 1 }, () =>
    url === 'memory:' ? first : open(deployment.url),
  )
  const clients = [first, ...others]
  let isOver = false
  const contexts: WorkloadContext[] = clients.map((locks, client) => ({
    locks,
    recorder: new LeaseRecorder(`c${client}`, recorder),
    registers,
    prefix: '',
    ttlMs: TTL_MS,
    random: createRandom(client),
    endedHolds: [],
    handOver: (handover) => void takeOver(contexts[(client + 1) % CLIENTS]!, handover),
  }))
  const generators = contexts.flatMap((shared, client) => {
    return Array.from({ length: CONCURRENCY }, async (_, index) => {
      const random = createRandom(client, index)
      const context = { ...shared, random }
      while (!isOver) {
        const prefix = `check-history/${Math.floor(random() * GROUPS)}/`
        // Acquisitions fail while the server is unavailable. Back off and continue.
        await runIteration(pick(random, WORKLOADS), { ...context, prefix }).catch(() => sleep(20))
      }
    })
  })
  const random = createRandom(operations)
  while (
    recorder.events.reduce((sum, { kind }) => sum + (kind === 'granted' ? 2 : 0), 0) < operations
  ) {
    await sleep(FAULT_INTERVAL_MS)
    const faultMs = TTL_MS * (1 + random())
    if (proxy && random() < 0.7) {
      proxy.blackhole()
      await sleep(faultMs)
      proxy.heal()
    } else Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, faultMs)
  }
  isOver = true
  await Promise.all(generators)
  await Promise.all(clients.map((locks) => locks.close()))
  await proxy?.end()
  return buildHistory(recorder.events.toSorted((a, b) => a.at - b.at))
}

/** Checks one backend and prints its table row. Returns whether both checkers accept it. */
async function checkBackend({ name, open }: (typeof ALL)[number]): Promise<boolean> {
  const deployment = await open({})
  const history = await recordHistory(deployment, Number(values.operations))
  await deployment.end()
  const ours = [...exclusion(history), ...fencingTokenOrder(history)]
  const porcupine = checkWithPorcupine(history)
  if (!porcupine) throw new Error('Porcupine needs Go, from https://go.dev/dl')
  const { operations, rejected, injected, missed } = porcupine
  const lost = [...history.holds.values()].filter((hold) => hold.lost).length
  const found = `${injected.length - missed.length} of ${injected.length}`
  console.log(
    `| \`${name}:\` | ${operations.toLocaleString('en')} | ${lost} | ${ours.length} | ${rejected.length} | ${found} |`,
  )
  return ours.length + rejected.length + missed.length === 0
}

async function main(): Promise<number> {
  const unknown = positionals.find((arg) => !ALL.some(({ name }) => name === arg))
  if (unknown !== undefined) {
    console.error(
      `unknown backend ${unknown}; expected one of: ${ALL.map(({ name }) => name).join(', ')}`,
    )
    return 64
  }
  const isWanted = (name: string): boolean =>
    positionals.length === 0 ? !isMissing(name) : positionals.includes(name)
  console.log(
    '| backend | operations | leases lost | violations (our checkers) | violations (Porcupine) | injected violations that both detect |',
  )
  console.log('|---|---:|---:|---:|---:|---:|')
  let code = 0
  for (const each of ALL.filter(({ name }) => isWanted(name))) {
    const agree = await checkBackend(each).catch((error: unknown) =>
      console.error(`${each.name}: ${(error as Error).message}`),
    )
    if (!agree) code = 1
  }
  return code
}

process.exitCode = await main()
