/** Loads the code under test: from `src/`, or from a copy with a planted mistake. */
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import type { MemoryBackend } from '../../src/backends/memory/index.ts'
import type { EtcdBackend, EtcdClient } from '../../src/backends/etcd/index.ts'
import type { EtcdError } from '../../src/backends/etcd/errors.ts'
import type { LockTable } from '../../src/backends/engine/lock-table.ts'
import type { CasBackend } from '../../src/backends/cas/backend.ts'
import type { connectWithin } from '../../src/connect.ts'
import type { Register } from '../../verify/register.ts'

export const source: string = fileURLToPath(new URL('../../src', import.meta.url))

export interface Library {
  readonly connectWithin: typeof connectWithin
  readonly MemoryBackend: typeof MemoryBackend
  readonly CasBackend: typeof CasBackend
  readonly EtcdBackend: typeof EtcdBackend
  readonly EtcdClient: typeof EtcdClient
  /** The simulated servers need these, too. */
  readonly Table: typeof LockTable
  readonly EtcdError: typeof EtcdError
  readonly Register: typeof Register
}

/** The resource is no part of the library. But a mistake can be planted in it, too. */
export const REGISTER = '../verify/register.ts'

const FILES = [
  'connect.ts',
  'backends/memory/index.ts',
  'backends/cas/backend.ts',
  'backends/etcd/index.ts',
  'backends/etcd/errors.ts',
  'backends/engine/lock-table.ts',
  REGISTER,
]

export async function loadLibrary(root: string): Promise<Library> {
  const modules = await Promise.all(
    FILES.map(async (file) => import(pathToFileURL(join(root, file)).href) as Promise<object>),
  )
  return Object.assign({}, ...modules) as Library
}
