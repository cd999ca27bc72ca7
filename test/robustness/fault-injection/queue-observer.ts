/** Polls the queues with `inspect`, as an operator would, and records their requests. */

import type { ConnectOptions } from '../../../src/connect/config.ts'
import { hostNow, sleep } from '../../harness/clocks/host-clock.ts'
import type { Observed } from '../../harness/history/history.ts'
import { connectToUrl } from './connect-to-url.ts'

const EVERY_MS = 100

export class QueueObserver {
  readonly #polling: Promise<void>
  #isStopped = false

  constructor(
    url: string,
    options: ConnectOptions,
    names: readonly string[],
    record: (event: Observed) => void,
  ) {
    this.#polling = this.#poll(url, options, names, record)
  }

  async end(): Promise<void> {
    this.#isStopped = true
    await this.#polling
  }

  async #poll(
    url: string,
    options: ConnectOptions,
    names: readonly string[],
    record: (event: Observed) => void,
  ): Promise<void> {
    const locks = await connectToUrl(url, options)
    for (; !this.#isStopped; await sleep(EVERY_MS)) {
      const at = hostNow()
      const queues = Promise.all(names.map((name) => locks.admin.inspect(name)))
      // `inspect` fails while the server is down. Skip this poll.
      const snapshots = await queues.catch(() => [])
      const until = hostNow()
      for (const queue of snapshots)
        for (const { fencingToken, owner, retained } of [
          ...(queue?.holders ?? []),
          ...(queue?.waiters ?? []),
        ])
          if (!retained && !owner.isPlainKey)
            record({
              kind: 'observed',
              process: 'operator',
              at,
              until,
              name: queue!.name,
              fencingToken: Number(fencingToken),
              hold: owner.label,
            })
    }
    await locks.close()
  }
}
