import { expect, test } from 'vitest'
import { memoryBackend } from '../../../src/backends/memory/index.ts'
import { connect } from '../../../src/index.ts'
import { LazyBackend } from '../../../src/backends/shared/lazy.ts'

test('a backend that could not be loaded is loaded at the next request', async () => {
  let tries = 0
  const store = memoryBackend()
  const later = new LazyBackend('memory', async () => {
    tries += 1
    // The core sends the first command twice.
    if (tries <= 2) throw new Error('too many open files')
    return store
  })
  const locks = connect(later)
  await expect(locks.run('a', { wait: 0 }, () => 'works')).rejects.toThrow('too many open files')
  expect(await Promise.all([locks.run('a', () => 'works'), locks.run('b', () => 'works')])).toEqual(
    ['works', 'works'],
  )
  expect(tries).toBe(3)
  await locks.close()
})
