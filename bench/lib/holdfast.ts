/** holdfast as a contestant. The other libraries are in bench/peers/. */
import type { Lease } from 'holdfast'
import { connect } from 'holdfast'
import type { Location, Open } from '../peers/shared/speed.ts'

/** holdfast with its default settings: queueing, fencing tokens, leases and renewal. */
export function holdfast(urlOf: (location: Location) => string): Open {
  return async (location) => {
    const locks = connect(urlOf(location))
    // Connect before measuring, because the other contestants get a connected client.
    await locks.run('first', () => {})
    return {
      locker(name) {
        const mutex = locks.mutex(name)
        return { acquire: () => mutex.acquire(), release: (held) => (held as Lease).release() }
      },
      close: () => locks.close(),
    }
  }
}

/** `127.0.0.1:1,127.0.0.1:2` */
export function hostsOf({ ports }: Location): string {
  return ports.map((port) => `127.0.0.1:${port}`).join(',')
}
