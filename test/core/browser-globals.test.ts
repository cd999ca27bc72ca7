/** A test environment such as jsdom replaces globals of Node by those of a browser. */

import { expect, test, vi } from 'vitest'

test('locks work with the globals of a browser and an AbortSignal of Node', async () => {
  const nodeController = new AbortController()
  const { setTimeout: nodeSetTimeout } = globalThis
  vi.stubGlobal('setImmediate', undefined)
  vi.stubGlobal('AbortSignal', class extends EventTarget {})
  vi.stubGlobal('setTimeout', (...args: Parameters<typeof nodeSetTimeout>) =>
    Number(nodeSetTimeout(...args)),
  )
  vi.resetModules()
  const { connect } = await import('../../src/index.ts')
  const locks = connect('memory:')
  const options = { signal: nodeController.signal, wait: '1m' } as const
  const first = await locks.acquire('job', options)
  const [single, multi] = [locks.acquire('job', options), locks.acquire(['job', 'other'], options)]
  nodeController.abort(new Error('given up'))
  await expect(single).rejects.toThrow('given up')
  await expect(multi).rejects.toThrow('given up')
  await first.release()
  await locks.close()
  vi.unstubAllGlobals()
})
