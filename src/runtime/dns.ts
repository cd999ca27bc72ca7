/** Resolves host names, and connects a socket to a chosen IP address. */

import dns from 'node:dns'
import { isIP, type LookupFunction } from 'node:net'
import { nextTick } from './next-tick.ts'

export type { LookupFunction }

export function isHostName(host: string): boolean {
  return isIP(host) === 0
}

/** The `lookup` option that a socket has by default. */
export const systemLookup: LookupFunction = (host, options, callback) =>
  dns.lookup(host, options, callback)

/** Returns the IP addresses of a host in order of preference, at least one. */
export type HostResolver = (host: string) => Promise<readonly string[]>

/**
 * Resolves a host as `net.connect` does. IPv4 and IPv6 addresses alternate (RFC 8305), so that an
 * unreachable family delays a connection only once.
 *
 * @param family - 4 or 6 for one IP version, or 0 for both.
 */
export async function resolveHost(host: string, family = 0): Promise<readonly string[]> {
  if (isIP(host)) return [host]
  const hints = process.platform === 'win32' || family !== 0 ? 0 : dns.ADDRCONFIG
  const records = await new Promise<dns.LookupAddress[]>((resolve, reject) =>
    dns.lookup(host, { all: true, family, hints }, (error, all) =>
      error ? reject(error) : resolve(all),
    ),
  )
  const ips = [...new Set(records.map(({ address }) => address))]
  const preferred = ips.filter((ip) => isIP(ip) === records[0]?.family)
  const others = ips.filter((ip) => !preferred.includes(ip))
  return ips.flatMap((_, index) => [preferred[index], others[index]].flatMap((ip) => ip ?? []))
}

/**
 * Returns a `lookup` option that connects a socket to `ip`. The socket keeps its host name, which
 * TLS needs for SNI and to verify the certificate.
 */
export function createFixedLookup(ip: string): LookupFunction {
  const family = isIP(ip)
  return (_host, { all }, callback) =>
    nextTick(() => callback(null, all ? [{ address: ip, family }] : ip, family))
}
