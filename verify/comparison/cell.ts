/**
 * One cell of the comparison: two processes contend for a lock while a fault hits the holder or the
 * server.
 */
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Event } from '../../harness/history/history.ts'
import { buildHistory, readEvents } from '../../harness/history/history.ts'
import { timelineOf } from '../timeline.ts'
import { hostNow, until } from '../../harness/clocks/host-clock.ts'
import { SETUP_ENV, WorkerProcess } from '../../harness/processes/worker-process.ts'
import { ProxyGroup } from '../../harness/proxies/tcp-proxy.ts'
import { LOCKS, NAME, TTL_MS } from './locks.ts'
import type { Servers } from './servers.ts'
import { SERVERS } from './servers.ts'
import type { Setup } from './worker.ts'

const HOUR_MS = 3_600_000
/** Longer than a lease. The duration of lasting faults, and of the observation after a fault. */
const LONG_MS = 1.5 * TTL_MS

interface Scene {
  readonly servers: Servers
  /** The directory for file-based locks. */
  readonly directory: string
  readonly a: WorkerProcess
  /** The connections of A and of B. */
  readonly cables: readonly ProxyGroup[]
  readonly pass: (ms: number) => Promise<void>
  /** Resolves when the worker is writing under the lock. */
  readonly works: (worker: WorkerProcess) => Promise<void>
}

interface Fault {
  readonly about: string
  readonly needs?: keyof Servers
  /**
   * - `B`: B starts acquiring after the fault. A library that sends only one blocking request would
   *   otherwise not be exposed to it.
   * - `A`: the same, and the fault also decides when A acquires.
   */
  readonly before?: 'A' | 'B'
  readonly strike: (scene: Scene) => Promise<unknown>
}

/**
 * Waits until just after A's next renewal, the worst moment for data loss because the following
 * renewal is furthest away. Times out for locks that do not renew.
 */
async function afterRenewal({ cables: [own], pass }: Scene): Promise<void> {
  const sent = new Promise<void>((resolve) => {
    own!.resetWhen = (text) => (text.includes(NAME) && resolve(), false)
  })
  await Promise.race([sent, pass(TTL_MS)])
  await pass(100)
}

export const FAULTS: Readonly<Record<string, Fault>> = {
  pause: {
    about: 'A is paused',
    async strike({ a, pass }) {
      await a.pause()
      await pass(LONG_MS)
      a.resume()
    },
  },
  partition: {
    about: 'A is partitioned from the server',
    needs: 'restart',
    async strike({ cables: [own], pass }) {
      own!.blackhole()
      await pass(LONG_MS)
      own!.heal()
    },
  },
  restart: {
    about: 'the server is killed, and starts again from its disk',
    needs: 'restart',
    strike: ({ servers }) => servers.restart!(),
  },
  'data loss': {
    about: 'an empty server replaces the old one',
    needs: 'replace',
    async strike(scene) {
      const replace = await scene.servers.replace!()
      await afterRenewal(scene)
      const ports = await replace()
      for (const cable of scene.cables) cable.redirectNew(ports)
    },
  },
  deletion: {
    about: 'all keys, tables or files of the lock are deleted',
    needs: 'deleteAll',
    before: 'B',
    async strike(scene) {
      await afterRenewal(scene)
      await scene.servers.deleteAll!(scene.directory)
    },
  },
  failover: {
    about: 'the primary is killed, and a replica is promoted',
    needs: 'failOver',
    async strike({ servers, cables }) {
      const ports = await servers.failOver!()
      for (const cable of cables) cable.redirect(ports)
    },
  },
  'clock jump': {
    about: 'a clock jumps ahead by an hour',
    needs: 'fakeClock',
    before: 'B',
    strike: async ({ servers }) => servers.fakeClock!.jump(HOUR_MS),
  },
  late: {
    about: 'a request of A arrives after A has retried, worked and released',
    needs: 'restart',
    before: 'A',
    async strike({ a, cables: [own], pass, works }) {
      // Some libraries read first, so the acquiring request is the last one with the lock's name.
      const sent = own!.ports.map(() => 0)
      const count = (text: string, place: number): number =>
        text.includes(NAME) ? (sent[place]! += 1) : 0
      own!.resetWhen = (text, place) => count(text, place) < 0
      // A slow reply can add a retry or a renewal to the count, so take the lowest of three.
      let last = Infinity
      for (let attempt = 0; attempt < 3; attempt += 1) {
        await a.call('take')
        last = Math.min(last, Math.max(...sent))
        await a.call('release')
        sent.fill(0)
      }
      let isLate = false
      own!.resetWhen = (text, place) => count(text, place) === last && (isLate = true)
      const work = a.call('work')
      await works(a)
      own!.resetWhen = () => false
      await a.call('finish')
      await work
      if (!isLate) throw new Error('no request was late')
      own!.heal()
      await pass(100)
    },
  },
}

/** The result of one round. */
export interface Round {
  /** The overlap, from a holder's first write to the previous holder's last write. 0 if none. */
  readonly bothMs: number
  /** Whether the previous holder was notified of its loss. */
  readonly isTold: boolean
  /** Whether a process crashed, because its library threw an uncatchable error. */
  readonly isGone: boolean
  /** The longest time without a write. */
  readonly idleMs: number
  /** The events around the first late write, as readable lines. */
  readonly timeline: readonly string[]
}

/** Runs one round. Returns `undefined` if the fault does not apply to this server. */
export async function play(
  lock: string,
  fault: string,
  signal: AbortSignal,
): Promise<Round | undefined> {
  const { about, needs, before, strike } = FAULTS[fault]!
  const [start, pair = start] = SERVERS[LOCKS[lock]!.server]
  const servers: Servers = await (fault === 'failover' ? pair : start)()
  const own = mkdtempSync(join(tmpdir(), 'holdfast-compare-'))
  const directory = join(own, 'locks')
  mkdirSync(directory)
  const events: Event[] = []
  const note = (description: string): number =>
    events.push({ kind: 'fault', process: 'fault', at: hostNow(), description })
  const pass = (ms: number): Promise<void> => sleep(ms, undefined, { signal })
  const comes = (check: () => Promise<boolean>, what: string): Promise<void> =>
    until(() => (signal.throwIfAborted(), check()), what, 12 * TTL_MS, 20)
  const cables: ProxyGroup[] = []
  const workers: WorkerProcess[] = []
  const histories: string[] = []
  const launch = async (name: string, clock: NodeJS.ProcessEnv = {}): Promise<WorkerProcess> => {
    const cable = await ProxyGroup.start(servers.ports)
    cables.push(cable)
    const history = join(own, `${name}.ndjson`)
    histories.push(history)
    const isReplicated = servers.lag !== undefined
    const setup: Setup = {
      process: name,
      lock,
      history,
      directory,
      ports: cable.ports,
      isReplicated,
    }
    const argv = [process.execPath, resolve('verify/comparison/worker.ts')]
    const env = { ...process.env, ...clock, [SETUP_ENV]: JSON.stringify(setup) }
    const worker = new WorkerProcess({ name, argv, env }, (event) => events.push(event))
    workers.push(worker)
    void worker.exited.then(() => events.push({ kind: 'crash', process: name, at: hostNow() }))
    await worker.ready
    // On a busy machine, the first attempt may exceed a library's timeouts.
    const once = async (): Promise<boolean> => (
      await worker.call('take'),
      await worker.call('release'),
      true
    )
    const prepared = (): Promise<boolean> => once().catch(() => false)
    await comes(prepared, `the first lock of ${name}`)
    return worker
  }
  const isWriting = async (worker: WorkerProcess): Promise<boolean> => {
    const count = await worker.call('writes')
    await pass(200)
    return (await worker.call('writes')) !== count
  }
  const works = (worker: WorkerProcess): Promise<void> =>
    comes(() => isWriting(worker), `a write of ${worker.name}`)
  try {
    if (needs && !servers[needs]) return undefined
    const a = await launch('A')
    const b = await launch('B', servers.isClockOfB ? servers.fakeClock!.env : {})
    // The worst case for a failover: the grant is never replicated.
    servers.lag?.()
    const asked = hostNow()
    if (before !== 'A') void a.call('work')
    if (before !== 'A' && !servers.lag) await works(a)
    if (!before) void b.call('work')
    await pass(1000)
    const from = servers.lag ? asked : hostNow()
    note(about)
    await strike({ servers, directory, a, cables, pass, works })
    note('ends')
    if (before) void b.call('work')
    await pass(LONG_MS)
    // A may have crashed, if its library threw an uncatchable error when a renewal failed.
    await a.call('finish').catch(() => {})
    // If B never acquires the lock, `idleMs` shows it.
    await works(b).catch(() => signal.throwIfAborted())
    return judge([...readEvents(histories), ...events], from, hostNow())
  } finally {
    await Promise.all(workers.map((worker) => worker.kill()))
    await Promise.all(cables.map((cable) => cable.end()))
    await servers.end()
    servers.fakeClock?.end()
    rmSync(own, { recursive: true, force: true })
  }
}

/** @param from - The start time of the fault. */
export function judge(unsorted: readonly Event[], from: number, until: number): Round {
  const events = unsorted.toSorted((a, b) => a.at - b.at)
  const writes = events.filter((event) => event.kind === 'access')
  const order = [...new Set(writes.map(({ hold }) => hold))]
  let newest = 0
  const late = writes.filter(({ hold }) => {
    newest = Math.max(newest, order.indexOf(hold))
    return order.indexOf(hold) < newest
  })
  const times = [from, ...writes.map(({ at }) => at).filter((at) => at > from), until]
  const idleMs = Math.max(...times.slice(1).map((at, index) => at - times[index]!))
  const isGone = events.some(({ kind }) => kind === 'crash')
  const [one] = late
  if (!one) return { bothMs: 0, isTold: true, isGone, idleMs, timeline: [] }
  const both = [one.hold, order[order.indexOf(one.hold) + 1]]
  const shown = events.filter(
    (event) => 'hold' in event && both.includes(event.hold) && event.kind !== 'access',
  )
  const begins = order.map((hold) => writes.find((write) => write.hold === hold)!.at)
  return {
    bothMs: Math.max(...late.map(({ hold, at }) => at - begins[order.indexOf(hold) + 1]!)),
    isTold: shown.some(({ kind, process }) => kind === 'lost' && process === one.process),
    isGone,
    idleMs,
    timeline: timelineOf({ events: [...shown, one] }, buildHistory(events)),
  }
}
