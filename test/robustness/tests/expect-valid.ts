import { mkdtempSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'vitest'
import type { TestOptions } from '../fault-injection/run-test.ts'
import type { TestResult } from '../report.ts'

/**
 * Runs a fault test, and asserts that its guarantees held. The timing of a test cannot be
 * reproduced, so the history of a failed one is saved to a temporary file, which the failure
 * message names.
 *
 * @param run - Runs the test with the given `saveHistory` option.
 */
export async function expectValid(
  run: (saveHistory: TestOptions['saveHistory']) => Promise<TestResult | undefined>,
): Promise<void> {
  let message: string | undefined
  const result = await run(({ backend, fault, reason }, events) => {
    const directory = mkdtempSync(join(tmpdir(), 'holdfast-history-'))
    const path = join(directory, `${backend}.${fault}.ndjson`.replaceAll(' ', '-'))
    writeFileSync(path, events.map((event) => `${JSON.stringify(event)}\n`).join(''))
    message = `${reason} (the history is in ${path})`
  })
  expect(result, message).toMatchObject({ verdict: 'valid', violations: [] })
}
