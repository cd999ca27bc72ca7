import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { expect, test } from 'vitest'
import { createWorld } from '../../harness/helpers/world.ts'

setFlagsFromString('--expose-gc')
const collectGarbage = runInNewContext('gc') as () => void

test('a lease that the program has dropped stays held', async () => {
  const { time, locks, isFree } = createWorld()
  await (async () => void (await locks.acquire('a')))()
  collectGarbage()
  await time.advance(600_000)
  expect(await isFree('a')).toBe(false)
})
