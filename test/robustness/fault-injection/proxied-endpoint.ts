/** Puts proxies between a worker and its servers. */

import { ProxyGroup } from '../../harness/proxies/tcp-proxy.ts'
import type { Endpoint } from './worker-pool.ts'

/** @param url - The URL of servers that the test has started on the loopback interface. */
export async function createProxiedEndpoint(
  url: string,
): Promise<Endpoint & { readonly proxy: ProxyGroup }> {
  const proxy = await ProxyGroup.start(
    [...url.matchAll(/127\.0\.0\.1:(\d+)/g)].map(([, port]) => Number(port)),
  )
  const ports = [...proxy.ports]
  return { url: url.replaceAll(/(?<=127\.0\.0\.1:)\d+/g, () => String(ports.shift())), proxy }
}
