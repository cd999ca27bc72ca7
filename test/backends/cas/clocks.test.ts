import { CasBackend } from '../../../src/backends/cas/backend.ts'
import type { WriteRequest } from '../../../src/backends/cas/index.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { testClockSkew } from '../../helpers/differential.ts'

testClockSkew(() => {
  const documents = new Map<string, { version: string; value: string }>()
  const clocks = { serverMs: 0, processMs: 0, trueMs: 0 }
  const store = {
    kind: 'map',
    checksDeadline: true,
    read: async (name: string) => ({
      version: '',
      value: '',
      ...documents.get(name),
      nowMs: clocks.serverMs,
    }),
    async compareAndSet({
      name,
      expectedVersion,
      version,
      value,
      deadlineAt = Infinity,
    }: WriteRequest) {
      if ((documents.get(name)?.version ?? '') !== expectedVersion || clocks.serverMs > deadlineAt)
        return false
      documents.set(name, { version, value })
      return true
    },
    list: async () => [],
    close: async () => {},
  }
  return {
    backends: [
      new CasBackend(store, {
        runtime: {
          ...realRuntime,
          wallMs: () => clocks.processMs,
          monotonicMs: () => clocks.trueMs,
        },
      }),
    ],
    setClock: async (serverMs, processMs, trueMs) =>
      void Object.assign(clocks, { serverMs, processMs, trueMs }),
    end: async () => {},
  }
})
