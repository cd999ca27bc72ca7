import { expect, test } from 'vitest'
import { SOURCE_DIR } from './library.ts'
import { recoveryMutants } from './liveness-mutants.ts'
import { MODELS } from './models.ts'
import { applyPatches } from './mutant.ts'

test('every mutant applies to the current source', () => {
  for (const { mutants } of [...Object.values(MODELS), { mutants: recoveryMutants }])
    for (const mutant of mutants)
      expect(applyPatches(mutant, SOURCE_DIR).size, mutant.name).toBeGreaterThan(0)
})
