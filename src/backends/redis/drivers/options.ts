/** Turns a parsed URL into the options that both drivers share. */

import { type ConnectionOptions, checkServerIdentity } from 'node:tls'
import type { HostOptions } from '../../../backend-kit/connection/connect-to-host.ts'
import { isHostName } from '../../../runtime/dns.ts'
import type { ParsedRedisUrl } from '../url.ts'

/** A parsed URL of a single server, a Unix socket or a cluster: any kind except Sentinel. */
export type DirectLocation = ParsedRedisUrl & {
  readonly kind: Exclude<ParsedRedisUrl['kind'], 'sentinel'>
}
export type TlsOptions = ReturnType<typeof getTlsOptions>

export function getCredentials({ username, password }: ParsedRedisUrl): {
  readonly username?: string
  readonly password?: string
} {
  return {
    ...(username === undefined ? {} : { username }),
    ...(password === undefined ? {} : { password }),
  }
}

/**
 * Returns the TLS options. Clusters and sentinels report nodes by IP address, but a provider's
 * certificate covers only the host name in the URL, so either name is accepted.
 */
export function getTlsOptions({ kind, tls, skipCertificateCheck, addresses }: ParsedRedisUrl): {
  readonly tls?: ConnectionOptions
} {
  if (!tls) return {}
  const hostNames = addresses.map(({ host }) => host)
  const rejectUnauthorized = !skipCertificateCheck
  // One server has one name, so the default check suffices. workerd supports no other.
  if (kind === 'single') return { tls: { rejectUnauthorized } }
  return {
    tls: {
      rejectUnauthorized,
      checkServerIdentity(server, certificate) {
        const errors = [server, ...hostNames].map((name) => checkServerIdentity(name, certificate))
        return errors.includes(undefined) ? undefined : errors[0]
      },
    },
  }
}

/**
 * Returns the TLS option that sends a host's name (SNI), by which a proxy may route. Node does not
 * send it by default, and RFC 6066 forbids an IP address.
 */
export function getServerNameOption(host = ''): { readonly servername?: string } {
  return isHostName(host) ? { servername: host } : {}
}

/** Returns the address in a driver's socket options. Both drivers have these defaults. */
export function formatSocketAddress(
  options: HostOptions & { readonly port?: number } = {},
): string {
  const { path, host = 'localhost', port = 6379 } = options
  return path || `${host}:${port}`
}
