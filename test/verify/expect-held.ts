import { mkdtempSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'vitest'
import type { Trial } from '../../verify/report.ts'
import type { TrialOptions } from '../../verify/torture/trial.ts'

/**
 * Runs a trial, and asserts that its guarantees held. The timing of a trial cannot be reproduced,
 * so the history of a failed one is saved to a temporary file, which the failure message names.
 *
 * @param run - Runs the trial with the given `keep` option.
 */
export async function expectHeld(
  run: (keep: TrialOptions['keep']) => Promise<Trial | undefined>,
): Promise<void> {
  let message: string | undefined
  const result = await run(({ backend, fault, why }, events) => {
    const directory = mkdtempSync(join(tmpdir(), 'holdfast-history-'))
    const path = join(directory, `${backend}.${fault}.ndjson`.replaceAll(' ', '-'))
    writeFileSync(path, events.map((event) => `${JSON.stringify(event)}\n`).join(''))
    message = `${why} (the history is in ${path})`
  })
  expect(result, message).toMatchObject({ verdict: 'held', violations: [] })
}
