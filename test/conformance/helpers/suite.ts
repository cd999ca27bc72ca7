/** Runs the conformance suite in vitest. */
import { setTimeout as sleep } from 'node:timers/promises'
import { describe, test } from 'vitest'
import type { Backend } from '../../../src/contract.ts'
import type { BackendFixture } from '../../../src/testing/index.ts'
import { conformance } from '../../../src/testing/index.ts'

/** A server in real time. @param open makes a backend, as each process has one @param end ends what they share */
export function inRealTime(open: () => Backend, end: () => unknown = () => {}): BackendFixture {
  return { createBackend: open, advance: sleep, teardown: async () => void (await end()) }
}

interface Options {
  readonly ttlMs?: number
  /** Tests that wait for leases in real time run beside each other. */
  readonly concurrent?: boolean
  /** The names of the cases that are reported as skipped. */
  readonly skip?: readonly string[]
}

export function conforms(
  name: string,
  make: () => Promise<BackendFixture> | BackendFixture,
  { concurrent = true, skip = [], ...options }: Options = {},
): void {
  const tests = conformance(async () => make(), options)
  const unknown = skip.filter((skipped) => !tests.some((each) => each.name === skipped))
  if (unknown.length > 0)
    throw new Error(`the conformance suite has no such cases: ${unknown.join('; ')}`)
  describe.each([name])('%s', { concurrent }, () => {
    test.for(tests)('$name', (each, context) =>
      skip.includes(each.name) ? context.skip() : each.run(),
    )
  })
}
