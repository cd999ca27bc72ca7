/** A per-test `file:` store with a fake clock, and helpers that use or corrupt it. */

import {
  appendFileSync,
  mkdtempSync,
  readFileSync,
  readdirSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished } from 'vitest'
import type { FileOptions } from '../../../../src/backends/file/backend.ts'
import { file } from '../../../../src/backends/file/index.ts'
import { encodeLine } from '../../../../src/backends/file/log-line.ts'
import type { Backend, LockRequest, HeldResult } from '../../../../src/contract.ts'
import {
  bindCommands,
  createRequest as createAnyRequest,
} from '../../../harness/helpers/commands.ts'
import { type FakeClock, fakeClock } from './fake-clock.ts'

export const TTL_MS = 10_000

let requestCount = 0

export function createRequest(overrides: Partial<LockRequest> = {}): LockRequest {
  requestCount += 1
  const defaults = { ttlMs: TTL_MS, waiterTtlMs: TTL_MS, blocking: false }
  return createAnyRequest('a', { ownerToken: `token-${requestCount}`, ...defaults, ...overrides })
}

export interface TestStore {
  readonly directory: string
  readonly clock: FakeClock
  /** Opens the same store as another process would. */
  open(options?: FileOptions): Backend
}

export function createTestStore(): TestStore {
  const root = mkdtempSync(join(tmpdir(), 'holdfast-'))
  const directory = join(root, 'store')
  const clock = fakeClock()
  const opened: Backend[] = []
  onTestFinished(async () => {
    await Promise.all(opened.map((backend) => backend.close()))
    rmSync(root, { recursive: true })
  })
  return {
    directory,
    clock,
    open: (options = {}) => {
      const backend = file({ directory, clock, ...options })
      opened.push(backend)
      return backend
    },
  }
}

/** Acquires a lock and asserts that it is granted. */
export async function acquireHeld(
  backend: Backend,
  overrides: Partial<LockRequest> = {},
): Promise<LockRequest & { readonly fencingToken: number }> {
  const request = createRequest(overrides)
  const result = await bindCommands(backend).acquire(request)
  expect(result.status).toBe('held')
  return { ...request, fencingToken: (result as HeldResult).fencingToken }
}

/** Checks whether the lock is free, by acquiring and releasing it. */
export async function isFree(backend: Backend): Promise<boolean> {
  const request = createRequest()
  const { acquire, release } = bindCommands(backend)
  const { status } = await acquire(request)
  if (status === 'held') await release(request)
  return status === 'held'
}

export function newestSegment(directory: string): string {
  const numbers = readdirSync(directory).flatMap((name) => /^log\.(\d+)$/.exec(name)?.[1] ?? [])
  return join(directory, `log.${Math.max(...numbers.map(Number))}`)
}

/** Seals the newest segment, as another process would. */
export function seal(directory: string, now = { monotonicMs: 0, wallMs: 0 }): void {
  appendFileSync(
    newestSegment(directory),
    encodeLine({ instance: 'newer', now, ops: [{ op: 'seal' }] }),
  )
}

/** Zeroes a file from an offset onwards, as a system crash can. */
export function zeroFrom(path: string, offset: number): void {
  const bytes = readFileSync(path)
  writeFileSync(
    path,
    Buffer.concat([
      bytes.subarray(0, Math.max(0, offset)),
      Buffer.alloc(bytes.length - Math.max(0, offset)),
    ]),
  )
}
