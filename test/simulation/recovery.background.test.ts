import { expect, test } from 'vitest'
import { loadLibrary, SOURCE_DIR } from './library.ts'
import { checkRecovery, SCENARIOS } from './recovery.ts'

const library = await loadLibrary(SOURCE_DIR)

test.for(Object.entries(SCENARIOS))('a lock recovers in time from %s', async ([, scenario]) => {
  expect(await checkRecovery(scenario, library)).toEqual([])
})
