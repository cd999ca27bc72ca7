import { RegisterBackend } from '../../../src/backends/cas/backend.ts'
import type { Change } from '../../../src/backends/cas/index.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { survivesWrongClocks } from '../../helpers/differential.ts'

survivesWrongClocks(() => {
  const documents = new Map<string, { version: string; text: string }>()
  const clocks = { serverMs: 0, processMs: 0, trueMs: 0 }
  const store = {
    kind: 'map',
    checksDeadline: true,
    read: async (name: string) => ({ version: '', text: '', ...documents.get(name), nowMs: clocks.serverMs }),
    async write({ name, replaces, version, text, deadlineAt = Infinity }: Change) {
      if ((documents.get(name)?.version ?? '') !== replaces || clocks.serverMs > deadlineAt) return false
      documents.set(name, { version, text })
      return true
    },
    list: async () => [],
    close: async () => {},
  }
  return {
    backends: [
      new RegisterBackend(store, {
        runtime: { ...realRuntime, wallMs: () => clocks.processMs, monotonicMs: () => clocks.trueMs },
      }),
    ],
    setClock: async (serverMs, processMs, trueMs) => void Object.assign(clocks, { serverMs, processMs, trueMs }),
    end: async () => {},
  }
})
