/**
 * Connects to a host name that may stand for several servers, as a headless service does in
 * Kubernetes.
 *
 * Node moves on to the next IP address of a name only if the TCP connection fails. The kernel of a
 * hung server still accepts connections, so every reconnect would lead to that server again.
 */

import { BackendError } from '../../errors/errors.ts'
import {
  createFixedLookup,
  isHostName,
  type LookupFunction,
  resolveHost,
} from '../../runtime/dns.ts'
import { isWorkerd } from '../../runtime/is-workerd.ts'
import { realRuntime, type Timer } from '../../runtime/runtime.ts'
import { connectToFirst, type ConnectToFirstOptions } from './connect-to-first.ts'
import type { LookupTracker } from './lookup-tracker.ts'

/** How long one IP address of a name may take before the next one is tried in parallel. */
const IP_STAGGER_MS = 1000

export interface ConnectToHostOptions<Connection> extends ConnectToFirstOptions<
  string,
  Connection
> {
  /** Whether a retry cannot fix an error of `connect`, such as a wrong password. */
  readonly isPermanent: (error: unknown) => boolean
}

/**
 * Like `connectToFirst`, for the IP addresses of one host.
 *
 * @throws The most informative error: a permanent one, or else one from a server that was reached,
 *   or else an AggregateError. For `localhost`, a refusal on `::1` must not hide a wrong password.
 */
export async function connectToHost<Connection>(
  options: ConnectToHostOptions<Connection>,
): Promise<Connection> {
  const { servers, staggerMs, runtime, isPermanent } = options
  options.closing.throwIfAborted()
  const closing = new AbortController()
  options.closing.addEventListener('abort', () => closing.abort(options.closing.reason))
  let giveUpTimer: Timer | undefined
  const connect = (ip: string, signal: AbortSignal): Promise<Connection> =>
    options.connect(ip, signal).catch((error: unknown) => {
      // The other addresses get their turn, but a silent one must not hide a permanent error.
      if (!signal.aborted && isPermanent(error))
        giveUpTimer ??= runtime.after(staggerMs * servers.length, () => closing.abort(error))
      throw error
    })
  try {
    return await connectToFirst({ ...options, connect, closing: closing.signal })
  } catch (error) {
    if (closing.signal.aborted) throw error
    const errors: unknown[] = (error as AggregateError).errors
    if (errors.length === 1) throw errors[0]
    throw (
      errors.find(isPermanent) ??
      errors.find((each) => getDriverError(each)?.syscall !== 'connect') ??
      new AggregateError(errors.map(getDriverError))
    )
  } finally {
    giveUpTimer?.cancel()
  }
}

/** The options of a driver that select its server, as in `net.connect`. */
export interface HostOptions {
  readonly host?: string | undefined
  readonly family?: number | undefined
  readonly path?: string | undefined
  readonly lookup?: LookupFunction | undefined
}

/** The socket options for one attempt of `openFirstAddress`. Empty if no name was resolved. */
export interface AddressOptions {
  readonly lookup?: LookupFunction
}

export interface OpenFirstAddressOptions<Connection> {
  readonly server: HostOptions
  readonly lookups: LookupTracker
  /**
   * Opens a connection. If the host has several addresses, it must wait for a reply from the
   * server, because a hung server still accepts the connection.
   */
  readonly open: (
    address: AddressOptions,
    closing: AbortSignal,
    hasSeveralAddresses: boolean,
  ) => Promise<Connection>
  /** Classifies errors: all codes except `UNAVAILABLE` are permanent. */
  readonly toBackendError: (error: unknown) => BackendError
  readonly closing: AbortSignal
}

/** Resolves a driver's host, and connects to the first address that replies. */
export async function openFirstAddress<Connection>(
  options: OpenFirstAddressOptions<Connection>,
): Promise<Connection> {
  const { server, lookups, open, toBackendError, closing } = options
  const { host, family, path, lookup } = server
  // workerd resolves a name when it connects. Its `dns` module asks a public server instead, which
  // knows no private name, such as Hyperdrive's.
  if (!host || !isHostName(host) || path || lookup || isWorkerd()) return open({}, closing, false)
  const ips = await lookups.track(host, resolveHost(host, family))
  return connectToHost({
    servers: ips,
    connect: (ip, signal) => open({ lookup: createFixedLookup(ip) }, signal, ips.length > 1),
    isPermanent: (error) => toBackendError(error).code !== 'UNAVAILABLE',
    staggerMs: IP_STAGGER_MS,
    runtime: realRuntime,
    closing,
  })
}

function getDriverError(error: unknown): { readonly syscall?: string } | undefined {
  return (error instanceof BackendError ? error.cause : error) as object | undefined
}
