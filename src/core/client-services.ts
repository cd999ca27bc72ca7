/** Wires the services of one client together. Each service receives only what it uses. */

import type { PartlyListedBackend, BackendPolicy } from '../contract.ts'
import type { Log } from '../log/log.ts'
import type { Runtime } from '../runtime/runtime.ts'
import type { TimerHandle } from '../runtime/timer-queue.ts'
import { Timing } from '../runtime/timing.ts'
import { Dispatcher, type DispatcherLimits } from './dispatch/dispatcher.ts'
import { Retrier } from './dispatch/retrier.ts'
import { DataLossMonitor } from './lease/data-loss-monitor.ts'
import type { InternalLease, LeaseDeps, LeaseHandle } from './lease/lease-handle.ts'
import { LeaseRenewer } from './lease/lease-renewer.ts'
import { LongHoldReporter } from './lease/long-hold-reporter.ts'
import { Releaser } from './lease/releaser.ts'
import type { ResolvedOptions } from './request/options.ts'
import { MetadataEncoder } from './request/owner-metadata.ts'
import { resolvePolicy } from './request/policy.ts'
import { Shutdown } from './shutdown/shutdown.ts'
import type { Caller } from './wait/caller.ts'
import { LimitMonitor } from './wait/limit-monitor.ts'
import { LocalQueues } from './wait/local-queue.ts'
import { LockDelay } from './wait/lock-delay.ts'
import type { WaitReporter } from './wait/wait-reporter.ts'
import { acquire, type WaiterDeps } from './wait/waiter.ts'

export interface ClientLimits extends DispatcherLimits {
  /** How many callers may wait for one name on the server. The rest waits locally. */
  readonly waiterSlotsPerName: number
  /** See `LockRequest.waiterTtlMs`. */
  readonly waiterTtlMs: number
  /** See `LockRequest.claimTimeoutMs`. */
  readonly claimTimeoutMs: number
  /** How long a critical section may continue after a loss, or after `close`. */
  readonly graceMs: number
  /** How many attempts at jobs may be in progress. */
  readonly jobConcurrency: number
  /** When a slow acquisition is first reported. */
  readonly slowAcquireAfterMs: number
  /** The longest time between further reports. */
  readonly slowAcquireIntervalMs: number
}

/** Features that observe the core. They are passed in, because the core does not import them. */
export interface ClientHooks {
  watchSlowAcquire(client: ClientServices, reporter: WaitReporter): TimerHandle
  watchReleaseRequests(client: ClientServices, lease: LeaseHandle): void
}

/** The services on which primitives and administrative commands are built. */
export interface ClientServices {
  /** Describes the backend. To use it, go through `dispatcher`. */
  readonly backend: {
    readonly kind: string
    readonly policy: BackendPolicy
    getListingCaveat(): string | undefined
  }
  readonly limits: ClientLimits
  readonly timing: Timing
  readonly log: Log
  readonly dispatcher: Dispatcher
  readonly retrier: Retrier
  readonly releaser: Releaser
  readonly localQueues: LocalQueues
  readonly lockDelay: LockDelay
  readonly metadataEncoder: MetadataEncoder
  readonly shutdown: Shutdown
  acquire(options: ResolvedOptions, caller: Caller): Promise<LeaseHandle>
  /**
   * Lets this client's next waiter for each name of a lease claim the lock without an event. Call it
   * in the tick of the release, so that both commands share one batch.
   */
  wakeSuccessors(lease: InternalLease): void
}

export function createClientServices(
  backend: PartlyListedBackend,
  runtime: Runtime,
  limits: ClientLimits,
  hooks: ClientHooks,
  log: Log,
): ClientServices {
  const { requestTimeoutMs, graceMs } = limits
  const policy = resolvePolicy(backend.policy)
  const description = {
    kind: backend.kind,
    policy,
    getListingCaveat: () => backend.listingCaveat,
  }
  const timing = new Timing(runtime, policy.pausesDuringSuspend)
  const dispatcher = new Dispatcher(backend, timing, log, limits)
  const retrier = new Retrier(dispatcher, timing, log, requestTimeoutMs)
  const releaser = new Releaser(dispatcher, timing, log)
  const renewer = new LeaseRenewer(dispatcher, timing, log, requestTimeoutMs)
  const dataLossMonitor = new DataLossMonitor(dispatcher, timing, () => renewer.resync())
  const localQueues = new LocalQueues(limits.waiterSlotsPerName, timing.timeouts)
  const lockDelay = new LockDelay(timing, () => renewer.resync())
  const limitMonitor = new LimitMonitor(runtime, log)
  const metadataEncoder = new MetadataEncoder(runtime)
  const unsubscribe = dispatcher.subscribe((event) => {
    if (event.type === 'resync') renewer.resync()
    else if (event.type === 'failover') releaser.handleFailover(event.isPartial)
    else if (event.type === 'request-changed')
      renewer.handleRequestChanged(event.name, event.fencingToken)
    else if (event.type === 'new-server') {
      lockDelay.start(event)
      if (!event.pendingEvidence) renewer.checkNewestFirst()
    } else if (event.mustWait) localQueues.get(event.name)?.recordContention(timing.timeouts.now())
  })
  const shutdown = new Shutdown(timing, releaser, log, {
    graceMs,
    policy,
    unsubscribe,
    disconnect: () => dispatcher.close(),
  })
  shutdown.register(retrier)
  const leaseDeps: LeaseDeps = {
    timing,
    clock: timing.clock,
    graceMs,
    dispatcher,
    retrier,
    renewer,
    releaser,
    log,
    longHolds: new LongHoldReporter(runtime, log, backend.kind),
    onStart(lease) {
      const unregister = shutdown.addLease(lease)
      const stopMonitoring = dataLossMonitor.add(lease.heldLock)
      return () => {
        if (!lease.heldLock.isInGracePeriod) unregister()
        stopMonitoring()
      }
    },
    watchReleaseRequests: (lease) => hooks.watchReleaseRequests(client, lease),
  }
  const waiterDeps: WaiterDeps = {
    backend: description,
    limits,
    timing,
    log,
    dispatcher,
    renewer,
    releaser,
    leaseDeps,
    localQueues,
    lockDelay,
    limitMonitor,
    metadataEncoder,
    shutdown,
    watchSlowAcquire: (reporter) => hooks.watchSlowAcquire(client, reporter),
  }
  const client: ClientServices = {
    backend: description,
    limits,
    timing,
    log,
    dispatcher,
    retrier,
    releaser,
    localQueues,
    lockDelay,
    metadataEncoder,
    shutdown,
    acquire: (options, caller) => acquire(waiterDeps, options, caller),
    wakeSuccessors(lease) {
      for (const { heldLock } of lease.parts) {
        const { name, fencingToken } = heldLock.ref
        const successor = localQueues.get(name)?.findSuccessor(fencingToken)
        // A loss makes `run` reject, which may end the process. In a backlog, the claim would
        // overtake the release, because its deadline is earlier.
        if (successor && !lease.loss && dispatcher.canSkipQueue('urgent'))
          renewer.handleRequestChanged(name, successor.fencingToken)
      }
    },
  }
  return client
}
