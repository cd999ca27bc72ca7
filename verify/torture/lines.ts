/** Puts proxies between a worker and its servers. */
import type { Line } from './workers.ts'
import { ProxyGroup } from '../../harness/proxies/tcp-proxy.ts'

/** @param url - The URL of servers that the trial has started on the loopback interface. */
export async function lineTo(url: string): Promise<Line & { readonly wire: ProxyGroup }> {
  const wire = await ProxyGroup.start(
    [...url.matchAll(/127\.0\.0\.1:(\d+)/g)].map(([, port]) => Number(port)),
  )
  const ports = [...wire.ports]
  return { url: url.replaceAll(/(?<=127\.0\.0\.1:)\d+/g, () => String(ports.shift())), wire }
}
