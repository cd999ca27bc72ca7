import { expect, test } from 'vitest'
import { source } from './library.ts'
import { MODELS } from './models.ts'
import { patched } from './mutant.ts'

test('every mutant applies to the current source', () => {
  for (const { mutants } of Object.values(MODELS))
    for (const mutant of mutants)
      expect(patched(mutant, source).size, mutant.name).toBeGreaterThan(0)
})
