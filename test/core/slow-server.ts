/** A backend with a limited throughput in simulated time, for tests of flow control. */

import { memoryBackend } from '../../src/backends/memory/index.ts'
import type { InternalLimits } from '../../src/connect/config.ts'
import type { Backend, BackendEvent, Command, CommandResult } from '../../src/contract.ts'
import type { Locks } from '../../src/locks.ts'
import { type SimulatedTime, simulatedTime } from '../../src/testing/simulated.ts'
import { connect } from '../harness/connect.ts'
import { createBackendView } from '../harness/helpers/backend-view.ts'

export interface SlowServer {
  readonly time: SimulatedTime
  readonly locks: Locks
  /** A second client, whose commands are executed immediately. */
  readonly peer: Locks
  /** The server executes one command at a time, and needs this long for each. */
  serviceMs: number
  /** Returns the time that a command spends in the network. `Infinity` drops it. */
  getDelayMs(command: Command): number
  /** Every command that `locks` has sent, with the time. */
  readonly log: { readonly command: Command; readonly at: number }[]
  peakInFlight: number
  resetCount: number
  wasResetPartial?: boolean
  /** By default, the server is not sharded. */
  getShard: (name: string) => string | undefined
  /** Whether the server's own events are lost, so that waiters have to poll. */
  dropsEvents: boolean
  /** Connects another client that shares the server's throughput with `locks`. */
  connect(): Locks
  /** Sends an event to `locks`. */
  emit(event: BackendEvent): void
}

export function createSlowServer(serviceMs: number, limits: InternalLimits = {}): SlowServer {
  const time = simulatedTime()
  const runtime = time.runtime()
  const shared = memoryBackend({ clocks: time.runtime() })
  const view = createBackendView(shared)
  let busyUntil = 0
  let inFlight = 0
  const listeners: ((event: BackendEvent) => void)[] = []
  const execute = async <C extends Command>(command: C): Promise<CommandResult<C>> => {
    const now = runtime.monotonicMs()
    const delayMs = server.getDelayMs(command)
    server.log.push({ command, at: now })
    inFlight += 1
    server.peakInFlight = Math.max(server.peakInFlight, inFlight)
    if (delayMs === Infinity) return new Promise(() => {})
    busyUntil = Math.max(busyUntil, now) + server.serviceMs
    await new Promise<void>((resolve) => void runtime.after(busyUntil - now + delayMs, resolve))
    inFlight -= 1
    return view.execute([command])[0]!
  }
  const backend: Backend = {
    kind: 'slow',
    execute: (commands) => commands.map(execute),
    resetConnections(isPartial) {
      server.resetCount += 1
      server.wasResetPartial = isPartial
    },
    getShard: (name) => server.getShard(name),
    subscribe(listener) {
      listeners.push(listener)
      return view.subscribe((event) => {
        if (!server.dropsEvents) listener(event)
      })
    },
    list: (prefixes) => view.list(prefixes),
    diagnose: () => view.diagnose(),
    close: () => view.close(),
  }
  const server: SlowServer = {
    time,
    locks: connect(backend, { runtime, ...limits }),
    peer: connect(createBackendView(shared), { runtime: time.runtime() }),
    serviceMs,
    getDelayMs: () => 0,
    log: [],
    peakInFlight: 0,
    resetCount: 0,
    getShard: () => undefined,
    dropsEvents: false,
    connect: () => connect(backend, { runtime: time.runtime(), ...limits }),
    emit: (event) => listeners.forEach((listener) => listener(event)),
  }
  return server
}

/** Starts `count` calls, and returns an object that counts their outcomes by error code. */
export function countOutcomes(
  count: number,
  call: (index: number) => Promise<unknown>,
): Record<string, number> {
  const counts: Record<string, number> = {}
  const add = (key: string): void => void (counts[key] = (counts[key] ?? 0) + 1)
  for (let index = 0; index < count; index += 1)
    call(index).then(
      () => add('ok'),
      (error: { code?: unknown; name: string }) =>
        add(typeof error.code === 'string' ? error.code : error.name),
    )
  return counts
}
