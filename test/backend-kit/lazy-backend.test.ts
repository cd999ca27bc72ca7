import { expect, test } from 'vitest'
import { LazyBackend } from '../../src/backend-kit/lazy-backend.ts'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import { connect } from '../../src/index.ts'

test('a backend that could not be loaded is loaded at the next request', async () => {
  let loadCount = 0
  const backend = memoryBackend()
  const lazy = new LazyBackend('memory', async () => {
    loadCount += 1
    // The core sends the first command twice.
    if (loadCount <= 2) throw new Error('too many open files')
    return backend
  })
  const locks = connect(lazy)
  await expect(locks.run('a', { wait: 0 }, () => 'works')).rejects.toThrow('too many open files')
  expect(await Promise.all([locks.run('a', () => 'works'), locks.run('b', () => 'works')])).toEqual(
    ['works', 'works'],
  )
  expect(loadCount).toBe(3)
  await locks.close()
})

test('the activity and the shards of a backend are reported once it is loaded', async () => {
  const facts = { getActivity: () => ({ silentMs: 7 }), getShard: (name: string) => `of ${name}` }
  const lazy = new LazyBackend('memory', async () => Object.assign(memoryBackend(), facts))
  expect([lazy.getActivity(), lazy.getShard('a')]).toEqual([undefined, undefined])
  await lazy.execute([{ op: 'inspect', name: 'a' }])[0]
  expect([lazy.getActivity(), lazy.getShard('a')]).toEqual([{ silentMs: 7 }, 'of a'])
  await lazy.close()
})
