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
import { formatTimeline } from '../timeline.ts'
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

interface FaultContext {
  readonly servers: Servers
  /** The directory for file-based locks. */
  readonly directory: string
  readonly a: WorkerProcess
  /** The connections of A and of B. */
  readonly proxies: readonly ProxyGroup[]
  readonly wait: (ms: number) => Promise<void>
  /** Resolves when the worker is writing under the lock. */
  readonly waitForWrite: (worker: WorkerProcess) => Promise<void>
}

interface Fault {
  readonly description: string
  readonly requires?: keyof Servers
  /**
   * - `B`: B starts acquiring after the fault. A library that sends only one blocking request would
   *   otherwise not be exposed to it.
   * - `A`: the same, and the fault also decides when A acquires.
   */
  readonly before?: 'A' | 'B'
  readonly inject: (context: FaultContext) => Promise<unknown>
}

/**
 * Waits until just after A's next renewal, the worst moment for data loss because the following
 * renewal is furthest away. Times out for locks that do not renew.
 */
async function afterRenewal({ proxies: [own], wait }: FaultContext): Promise<void> {
  const sent = new Promise<void>((resolve) => {
    own!.resetWhen = (text) => (text.includes(NAME) && resolve(), false)
  })
  await Promise.race([sent, wait(TTL_MS)])
  await wait(100)
}

export const FAULTS: Readonly<Record<string, Fault>> = {
  pause: {
    description: 'A is paused',
    async inject({ a, wait }) {
      await a.pause()
      await wait(LONG_MS)
      a.resume()
    },
  },
  partition: {
    description: 'A is partitioned from the server',
    requires: 'restart',
    async inject({ proxies: [own], wait }) {
      own!.blackhole()
      await wait(LONG_MS)
      own!.heal()
    },
  },
  restart: {
    description: 'the server is killed, and starts again from its disk',
    requires: 'restart',
    inject: ({ servers }) => servers.restart!(),
  },
  'data loss': {
    description: 'an empty server replaces the old one',
    requires: 'replace',
    async inject(context) {
      const replace = await context.servers.replace!()
      await afterRenewal(context)
      const ports = await replace()
      for (const proxy of context.proxies) proxy.redirectNew(ports)
    },
  },
  deletion: {
    description: 'all keys, tables or files of the lock are deleted',
    requires: 'deleteAll',
    before: 'B',
    async inject(context) {
      await afterRenewal(context)
      await context.servers.deleteAll!(context.directory)
    },
  },
  failover: {
    description: 'the primary is killed, and a replica is promoted',
    requires: 'failOver',
    async inject({ servers, proxies }) {
      const ports = await servers.failOver!()
      for (const proxy of proxies) proxy.redirect(ports)
    },
  },
  'clock jump': {
    description: 'a clock jumps ahead by an hour',
    requires: 'fakeClock',
    before: 'B',
    inject: async ({ servers }) => servers.fakeClock!.jump(HOUR_MS),
  },
  late: {
    description: 'a request of A arrives after A has retried, worked and released',
    requires: 'restart',
    before: 'A',
    async inject({ a, proxies: [own], wait, waitForWrite }) {
      // Some libraries read first, so the acquiring request is the last one with the lock's name.
      const sent = own!.ports.map(() => 0)
      const count = (text: string, index: number): number =>
        text.includes(NAME) ? (sent[index]! += 1) : 0
      own!.resetWhen = (text, index) => count(text, index) < 0
      // A slow reply can add a retry or a renewal to the count, so take the lowest of three.
      let last = Infinity
      for (let attempt = 0; attempt < 3; attempt += 1) {
        await a.call('take')
        last = Math.min(last, Math.max(...sent))
        await a.call('release')
        sent.fill(0)
      }
      let isLate = false
      own!.resetWhen = (text, index) => count(text, index) === last && (isLate = true)
      const work = a.call('work')
      await waitForWrite(a)
      own!.resetWhen = () => false
      await a.call('finish')
      await work
      if (!isLate) throw new Error('no request was late')
      own!.heal()
      await wait(100)
    },
  },
}

/** The result of one round. */
export interface Round {
  /** The overlap, from a holder's first write to the previous holder's last write. 0 if none. */
  readonly overlapMs: number
  /** Whether the previous holder was notified of its loss. */
  readonly isNotified: boolean
  /** Whether a process crashed, because its library threw an uncatchable error. */
  readonly hasCrashed: boolean
  /** The longest time without a write. */
  readonly idleMs: number
  /** The events around the first late write, as readable lines. */
  readonly timeline: readonly string[]
}

/** Runs one round. Returns `undefined` if the fault does not apply to this server. */
export async function runRound(
  lock: string,
  fault: string,
  signal: AbortSignal,
): Promise<Round | undefined> {
  const { description, requires, before, inject } = FAULTS[fault]!
  const [start, pair = start] = SERVERS[LOCKS[lock]!.server]
  const servers: Servers = await (fault === 'failover' ? pair : start)()
  const own = mkdtempSync(join(tmpdir(), 'holdfast-compare-'))
  const directory = join(own, 'locks')
  mkdirSync(directory)
  const events: Event[] = []
  const recordFault = (description: string): number =>
    events.push({ kind: 'fault', process: 'fault', at: hostNow(), description })
  const wait = (ms: number): Promise<void> => sleep(ms, undefined, { signal })
  const waitFor = (check: () => Promise<boolean>, description: string): Promise<void> =>
    until(() => (signal.throwIfAborted(), check()), description, 12 * TTL_MS, 20)
  const proxies: ProxyGroup[] = []
  const workers: WorkerProcess[] = []
  const histories: string[] = []
  const launch = async (name: string, clock: NodeJS.ProcessEnv = {}): Promise<WorkerProcess> => {
    const proxy = await ProxyGroup.start(servers.ports)
    proxies.push(proxy)
    const history = join(own, `${name}.ndjson`)
    histories.push(history)
    const isReplicated = servers.stopReplication !== undefined
    const setup: Setup = {
      process: name,
      lock,
      history,
      directory,
      ports: proxy.ports,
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
    await waitFor(prepared, `the first lock of ${name}`)
    return worker
  }
  const isWriting = async (worker: WorkerProcess): Promise<boolean> => {
    const count = await worker.call('writes')
    await wait(200)
    return (await worker.call('writes')) !== count
  }
  const waitForWrite = (worker: WorkerProcess): Promise<void> =>
    waitFor(() => isWriting(worker), `a write of ${worker.name}`)
  try {
    if (requires && !servers[requires]) return undefined
    const a = await launch('A')
    const b = await launch('B', servers.isClockOfB ? servers.fakeClock!.env : {})
    // The worst case for a failover: the grant is never replicated.
    servers.stopReplication?.()
    const startedAt = hostNow()
    if (before !== 'A') void a.call('work')
    if (before !== 'A' && !servers.stopReplication) await waitForWrite(a)
    if (!before) void b.call('work')
    await wait(1000)
    const from = servers.stopReplication ? startedAt : hostNow()
    recordFault(description)
    await inject({ servers, directory, a, proxies, wait, waitForWrite })
    recordFault('ends')
    if (before) void b.call('work')
    await wait(LONG_MS)
    // A may have crashed, if its library threw an uncatchable error when a renewal failed.
    await a.call('finish').catch(() => {})
    // If B never acquires the lock, `idleMs` shows it.
    await waitForWrite(b).catch(() => signal.throwIfAborted())
    return analyzeRound([...readEvents(histories), ...events], from, hostNow())
  } finally {
    await Promise.all(workers.map((worker) => worker.kill()))
    await Promise.all(proxies.map((proxy) => proxy.end()))
    await servers.end()
    servers.fakeClock?.end()
    rmSync(own, { recursive: true, force: true })
  }
}

/** @param from - The start time of the fault. */
export function analyzeRound(unsorted: readonly Event[], from: number, until: number): Round {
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
  const hasCrashed = events.some(({ kind }) => kind === 'crash')
  const [one] = late
  if (!one) return { overlapMs: 0, isNotified: true, hasCrashed, idleMs, timeline: [] }
  const both = [one.hold, order[order.indexOf(one.hold) + 1]]
  const shown = events.filter(
    (event) => 'hold' in event && both.includes(event.hold) && event.kind !== 'access',
  )
  const begins = order.map((hold) => writes.find((write) => write.hold === hold)!.at)
  return {
    overlapMs: Math.max(...late.map(({ hold, at }) => at - begins[order.indexOf(hold) + 1]!)),
    isNotified: shown.some(({ kind, process }) => kind === 'lost' && process === one.process),
    hasCrashed,
    idleMs,
    timeline: formatTimeline({ events: [...shown, one] }, buildHistory(events)),
  }
}
