/** The adapter for etcd3. */

import { setTimeout as sleep } from 'node:timers/promises'
import { type Adapter, fenceOnServer, NAME, TTL_MS } from './shared/faults.ts'
import { peers } from './shared/packages.ts'
import {
  type ClientOptions,
  getKey,
  getPorts,
  type LockClient,
  type RecoveryAdapter,
  TUNED_TIMEOUT_MS,
} from './shared/recovery.ts'
import { type Open, pollUntilAcquired } from './shared/speed.ts'

interface Etcd3Campaign {
  on(event: 'error', listener: (error: Error) => void): unknown
  /** Resolves when this candidate is elected. */
  wait(): Promise<unknown>
  resign(): Promise<void>
}
interface Etcd3Lock {
  ttl(seconds: number): Etcd3Lock
  acquire(): Promise<Etcd3Lock>
  do(work: () => Promise<void>): Promise<void>
  leaseId(): Promise<string>
  release(): Promise<void>
}
interface Etcd3Transaction {
  then(...operations: unknown[]): Etcd3Transaction
  commit(): Promise<{ succeeded: boolean }>
}
interface Etcd3Client {
  lock(name: string): Etcd3Lock
  if(key: string, column: 'Lease', comparator: '==', value: string): Etcd3Transaction
  put(key: string): { value(value: number): unknown }
  election(name: string): { campaign(value: string): Etcd3Campaign }
  close(): void
}

interface Package {
  readonly Etcd3: new (options: object) => Etcd3Client
  readonly EtcdLockFailedError: new () => Error
  readonly GRPCDeadlineExceededError: new () => Error
  readonly isRecoverableError: (error: Error) => boolean
}

/** The library of retry policies that etcd3 depends on. */
interface Cockatiel {
  readonly noop: object
  readonly ConstantBackoff: new (intervalMs: number) => object
  readonly handleWhen: (isHandled: (error: Error) => boolean) => object
  readonly retry: (policy: object, options: { maxAttempts: number; backoff: object }) => object
}

const load = (): Package => peers('etcd3') as Package

function connect(ports: readonly number[], options: object = {}): Etcd3Client {
  const { Etcd3 } = load()
  return new Etcd3({ hosts: ports.map((port) => `http://127.0.0.1:${port}`), ...options })
}

// Speed and service

export const createContestant: Open = ({ ports }) => {
  const { EtcdLockFailedError } = load()
  const client = connect(ports)
  const tryAcquire = async (name: string): Promise<Etcd3Lock | undefined> => {
    try {
      return await client.lock(name).acquire()
    } catch (error) {
      if (error instanceof EtcdLockFailedError) return undefined
      throw error
    }
  }
  return {
    locker: (name) => ({
      acquire: () => pollUntilAcquired(() => tryAcquire(name)),
      release: (held) => (held as Etcd3Lock).release(),
    }),
    close: () => client.close(),
  }
}

// Recovery

/** etcd3 has no blocking lock, so the caller retries. Each attempt costs three writes. */
const ETCD3_RETRY_MS = 200

/** With their deadlines, these retries outlast the keepalive interval. */
const TUNED_RETRIES = 10

/**
 * A deadline ends a call, but only a keepalive ping makes gRPC replace a silent connection. By
 * default, etcd3 does not retry after a deadline, and its circuit breaker rejects a release.
 */
function createTunedOptions(): object {
  const { GRPCDeadlineExceededError, isRecoverableError } = load()
  const { ConstantBackoff, handleWhen, noop, retry } = peers('cockatiel') as Cockatiel
  const isTransient = (error: Error): boolean =>
    isRecoverableError(error) || error instanceof GRPCDeadlineExceededError
  const retries = { maxAttempts: TUNED_RETRIES, backoff: new ConstantBackoff(ETCD3_RETRY_MS) }
  return {
    defaultCallOptions: ({ isStream }: { isStream: boolean }) =>
      isStream ? {} : { deadline: Date.now() + TUNED_TIMEOUT_MS },
    grpcOptions: {
      // By default, etcd closes a connection that sends pings less than 5 s apart.
      'grpc.keepalive_time_ms': 5000,
      'grpc.keepalive_timeout_ms': TUNED_TIMEOUT_MS,
    },
    faultHandling: { global: retry(handleWhen(isTransient), retries), host: () => noop },
  }
}

async function openClient(options: ClientOptions): Promise<LockClient> {
  const { url, workload, signal, onWait, isTuned } = options
  const { EtcdLockFailedError } = load()
  const client = connect(getPorts(url), isTuned ? createTunedOptions() : {})
  if (workload.kind === 'election') return createEtcd3Candidate(client, signal)
  return {
    async run(name, work) {
      onWait()
      for (;;) {
        try {
          return await client.lock(getKey(name, options)).do(work)
        } catch (error) {
          if (!(error instanceof EtcdLockFailedError)) throw error
        }
        await sleep(ETCD3_RETRY_MS, undefined, { signal })
      }
    },
  }
}

/** A campaign of etcd3 lasts for one term, so `run` returns after it and is called again. */
function createEtcd3Candidate(client: Etcd3Client, signal: AbortSignal): LockClient {
  let latestTerm: AbortController | undefined
  return {
    async run(name, work) {
      const term = new AbortController()
      const campaign = client.election(name).campaign(String(process.pid))
      let failure: Error | undefined
      campaign.on('error', (error) => {
        failure = error
        term.abort()
      })
      await campaign.wait()
      latestTerm = term
      while (!term.signal.aborted && !signal.aborted) await work()
      await campaign.resign()
      if (failure) throw failure
    },
    async resign() {
      latestTerm?.abort()
    },
  }
}

export const recovery: RecoveryAdapter = {
  open: openClient,
  defaultTtlMs: { mutex: 30_000, election: 60_000 },
}

// Faults

/** The lock has no check of its own, but a transaction can compare the lease of its key. */
export const checkLease: Adapter = ({ ports }) => {
  const client = connect(ports)
  return async () => {
    const lock = client.lock(NAME).ttl(TTL_MS / 1000)
    await lock.acquire()
    const leaseId = await lock.leaseId()
    const runIfHeld = async (...operations: unknown[]): Promise<boolean> => {
      const transaction = client.if(NAME, 'Lease', '==', leaseId).then(...operations)
      return (await transaction.commit()).succeeded
    }
    return {
      check: () => runIfHeld(),
      fence: () => fenceOnServer(runIfHeld(client.put('writes').value(process.pid))),
      release: () => lock.release(),
    }
  }
}
