import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { KNOB_FILES, listKnobNames, matchDeclaration } from './knobs.ts'
import { SOURCE_DIR } from './library.ts'

test('every knob is a constant of the current source, from which no other is computed', () => {
  for (const file of KNOB_FILES) {
    const source = readFileSync(join(SOURCE_DIR, file), 'utf8')
    for (const name of listKnobNames(file)) {
      expect(matchDeclaration(name).test(source), `${name} in ${file}`).toBe(true)
      // Such a constant would keep the value that it had when its module was loaded.
      const derived = new RegExp(`^(?:export )?const .* = .*\\b${name}\\b`, 'm')
      expect(derived.exec(source)?.[0], `${name} in ${file}`).toBeUndefined()
    }
  }
})
