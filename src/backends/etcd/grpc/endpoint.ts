/** One host and port of an etcd URL. Its name may resolve to several members. */

import type { LookupTracker } from '../../../backend-kit/connection/lookup-tracker.ts'
import type { HostResolver } from '../../../runtime/dns.ts'

export class Endpoint {
  /** `http://host:port` or `https://host:port`. */
  readonly url: string
  readonly #resolveHost: HostResolver
  /** The IP addresses that have been tried, the most recent one last. */
  #triedIps: readonly string[] = []

  constructor(url: string, resolveHost: HostResolver) {
    this.url = url
    this.#resolveHost = resolveHost
  }

  /**
   * Returns the IP addresses in the order in which to try them: the least recently tried one first,
   * so that a reconnect leads to another member, however the DNS server shuffles its records.
   *
   * The name is resolved on every call, because a restarted pod has a new address.
   */
  async resolve(lookups: LookupTracker): Promise<readonly string[]> {
    const host = new URL(this.url).hostname.replace(/^\[(.*)\]$/, '$1')
    const ips = await lookups.track(host, this.#resolveHost(host))
    this.#triedIps = this.#triedIps.filter((ip) => ips.includes(ip))
    return [...ips.filter((ip) => !this.#triedIps.includes(ip)), ...this.#triedIps]
  }

  /** Moves an IP address to the end of the order. */
  markTried(ip: string): void {
    this.#triedIps = [...this.#triedIps.filter((other) => other !== ip), ip]
  }
}
