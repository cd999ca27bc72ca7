/** Lets time pass on a real server without sleeping, so that leases can outlast any lag. */

import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, vi } from 'vitest'
import type { Backend } from '../../../../src/contract.ts'
import { type Clocks, realRuntime } from '../../../../src/runtime/runtime.ts'
import type { BackendFixture } from '../../../../src/testing/index.ts'
import { FakeClock } from '../../clocks/fake-clock.ts'

export interface ServerClock {
  /** Sets the clock ahead. If the server notices that later, returns a promise for that moment. */
  jump(ms: number): unknown
  /** The runtimes of the backends, if those come from other copies of the library. */
  loadClientClocks?(): Promise<readonly Clocks[]>
}

/** Creates a clock for the servers of a test file, or returns `undefined` without a C compiler. */
export function createServerClock(): FakeClock | undefined {
  const clock = FakeClock.create()
  afterAll(() => clock?.end())
  return clock
}

/**
 * Returns a fixture that skips time. A lease expires only if the client agrees, so the library's
 * runtime skips too, until the teardown. No other test of the file may run in the meantime.
 */
export async function withSkippedTime(
  fixture: BackendFixture,
  server: ServerClock,
): Promise<BackendFixture> {
  const backends: Backend[] = []
  let skippedMs = 0
  const spies = ((await server.loadClientClocks?.()) ?? [realRuntime]).flatMap((clocks) =>
    (['wallMs', 'monotonicMs'] as const).map((name) => {
      // A case that has timed out had no teardown.
      vi.spyOn(clocks, name).mockRestore()
      const read = clocks[name].bind(clocks)
      return vi.spyOn(clocks, name).mockImplementation(() => read() + skippedMs)
    }),
  )
  return {
    async createBackend() {
      const backend = await fixture.createBackend()
      backends.push(backend)
      return backend
    },
    async advance(ms) {
      // A poll in flight would appear to take as long as the skip, and exceed its time limit.
      while (backends.some(isPolling)) await sleep(1)
      skippedMs += Math.ceil(ms)
      await server.jump(Math.ceil(ms))
    },
    async teardown() {
      for (const spy of spies) spy.mockRestore()
      await fixture.teardown?.()
    },
  }
}

/** A backend on a store reports `overtakenByMs`, and is silent only with a request in flight. */
function isPolling(backend: Backend): boolean {
  const activity = backend.getActivity?.()
  return activity?.overtakenByMs !== undefined && activity.silentMs > 0
}
