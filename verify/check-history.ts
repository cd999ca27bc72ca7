/**
 * Records a lock history and checks it with our checkers and with Porcupine, an independent
 * linearizability checker. Requires Go.
 *
 *   npm run judge                        100,000 operations on each backend; takes minutes
 *   npm run judge -- redis etcd          selected backends
 *   npm run judge -- --operations 5000
 *
 * Clients in this process lock many names. Periodically one client is disconnected or the process
 * is paused, so that leases expire. Violations are then injected into the history. The exit code
 * is 0 if both checkers find all of those, and no others.
 */
import type { Locks } from '../src/index.ts'
import { connect } from '../src/index.ts'
import { parseScriptArgs } from '../harness/processes/parse-script-args.ts'
import { isMissing } from './environments/databases.ts'
import { BACKENDS } from './environments/index.ts'
import { exclusion } from '../harness/history/checkers/exclusion.ts'
import { fencingTokenOrder } from '../harness/history/checkers/fencing-token-order.ts'
import type { History } from '../harness/history/history.ts'
import { MemoryRecorder, buildHistory } from '../harness/history/history.ts'
import { judgementOf } from './operations.ts'
import { hostNow, sleep } from '../harness/clocks/host-clock.ts'
import { pick, createRandom } from '../harness/random.ts'
import type { Place } from './torture/trial.ts'
import type { Visited } from './torture/visits.ts'
import { Witness } from './torture/witness.ts'
import type { Actor } from './torture/workloads.ts'
import { WORKLOADS, takeOver, takeTurn } from './torture/workloads.ts'

const CLIENTS = 3
/**
 * Each client runs `LANES` concurrent tasks, on names from `GROUPS` groups. With fewer names, the
 * databases would mostly serve polls from waiters.
 */
const LANES = 8
const GROUPS = 20
const TTL_MS = 2000
/** The time between two faults. */
const CALM_MS = 10_000

/** `memory:` has no connection to cut, and all of its clients share one `Locks` instance. */
const MEMORY: (typeof BACKENDS)[number] = {
  name: 'memory',
  open: async () => {
    const url = 'memory:'
    return { url, lay: async () => ({ url }), recovers: async () => {}, end: async () => {} }
  },
}
const ALL = [MEMORY, ...BACKENDS]

const { values, positionals } = parseScriptArgs(import.meta.url, {
  allowPositionals: true,
  options: { operations: { type: 'string', default: '100000' } },
})

/** A stub for the registers. Only the lock history is checked here. */
const seen = { accepted: true, version: 0 }
const visit = async (): Promise<Visited> => [seen, seen]
const visits = { read: visit, write: visit, readLate: visit, writeLate: visit }

async function historyAt(place: Place, operations: number): Promise<History> {
  const recorder = new MemoryRecorder(hostNow)
  // Only one client uses a proxy, because the proxy is slower than the lock.
  const { url, wire } = await place.lay()
  const open = (at: string): Locks => connect(at, { ttl: TTL_MS })
  const first = open(url)
  const others = Array.from({ length: CLIENTS - 1 }, () =>
    url === 'memory:' ? first : open(place.url),
  )
  const clients = [first, ...others]
  let isOver = false
  const actors: Actor[] = clients.map((locks, client) => ({
    locks,
    witness: new Witness(`c${client}`, recorder),
    visits,
    prefix: '',
    ttlMs: TTL_MS,
    random: createRandom(client),
    late: [],
    handOver: (handover) => void takeOver(actors[(client + 1) % CLIENTS]!, handover),
  }))
  const lanes = actors.flatMap((shared, client) => {
    return Array.from({ length: LANES }, async (_, lane) => {
      const random = createRandom(client, lane)
      const actor = { ...shared, random }
      while (!isOver) {
        const prefix = `judge/${Math.floor(random() * GROUPS)}/`
        // Acquisitions fail while the server is unavailable. Back off and continue.
        await takeTurn(pick(random, WORKLOADS), { ...actor, prefix }).catch(() => sleep(20))
      }
    })
  })
  const random = createRandom(operations)
  while (
    recorder.events.reduce((sum, { kind }) => sum + (kind === 'granted' ? 2 : 0), 0) < operations
  ) {
    await sleep(CALM_MS)
    const stillMs = TTL_MS * (1 + random())
    if (wire && random() < 0.7) {
      wire.blackhole()
      await sleep(stillMs)
      wire.heal()
    } else Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, stillMs)
  }
  isOver = true
  await Promise.all(lanes)
  await Promise.all(clients.map((locks) => locks.close()))
  await wire?.end()
  return buildHistory(recorder.events.toSorted((a, b) => a.at - b.at))
}

/** Checks one backend and prints its table row. Returns whether both checkers accept it. */
async function judges({ name, open }: (typeof ALL)[number]): Promise<boolean> {
  const place = await open({})
  const history = await historyAt(place, Number(values.operations))
  await place.end()
  const ours = [...exclusion(history), ...fencingTokenOrder(history)]
  const porcupine = judgementOf(history)
  if (!porcupine) throw new Error('Porcupine needs Go, from https://go.dev/dl')
  const { operations, refused, planted, missed } = porcupine
  const lost = [...history.holds.values()].filter((hold) => hold.lost).length
  const found = `${planted.length - missed.length} of ${planted.length}`
  console.log(
    `| \`${name}:\` | ${operations.toLocaleString('en')} | ${lost} | ${ours.length} | ${refused.length} | ${found} |`,
  )
  return ours.length + refused.length + missed.length === 0
}

async function main(): Promise<number> {
  const unknown = positionals.find((word) => !ALL.some(({ name }) => name === word))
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
    const agree = await judges(each).catch((error: unknown) =>
      console.error(`${each.name}: ${(error as Error).message}`),
    )
    if (!agree) code = 1
  }
  return code
}

process.exitCode = await main()
