/** `holdfast doctor`: runs the backend's diagnostics and prints the results. */

import { styleText } from 'node:util'
import type { Diagnostic } from '../../contract.ts'
import { getErrorMessage } from '../../errors/error-info.ts'
import { type CliCommand, COMMON_OPTIONS, defineCommand } from '../args.ts'
import { EXIT_CODE, getExitCode } from '../exit.ts'
import { withLockClient } from '../open-client.ts'
import { printResult } from '../output.ts'
import { formatColumns, print } from '../terminal.ts'

/** The table wraps here even on a wider terminal, because longer lines are hard to read. */
const MAX_TABLE_WIDTH = 120

export const doctor: CliCommand = defineCommand({
  summary: 'check a server and its settings',
  description: [
    "Check whether a server is safe for locking: its latency, version and clock, settings that weaken the guarantees, and the current user's permissions.",
  ],
  options: COMMON_OPTIONS,
  examples: [{ text: 'check a Redis server', line: 'holdfast doctor --url redis://127.0.0.1' }],
  async execute({ values: { url, json } }) {
    const { backendKind, diagnostics } = await withLockClient(url, async (locks) => ({
      backendKind: locks.admin.backendKind,
      diagnostics: await locks.admin.diagnose().catch(toOutageDiagnosticsOrThrow),
    }))
    const rows = diagnostics.map(({ severity, check, message }) => [
      severity === 'error' ? 'ERROR' : severity,
      check,
      message,
    ])
    const width = Math.min(process.stdout.columns || MAX_TABLE_WIDTH, MAX_TABLE_WIDTH)
    const failure = diagnostics.find(({ severity }) => severity === 'error')
    const hasWarnings = diagnostics.some(({ severity }) => severity === 'warning')
    printResult(formatColumns(rows, '', width), { backendKind, ok: !failure, diagnostics })
    // `printResult` would escape the color.
    if (!json) print(1, `\n${backendKind}: ${formatVerdict(failure, hasWarnings)}\n`)
    return { code: failure ? getFailureExitCode(failure) : 0 }
  },
})

/** Converts an error that means "backend unavailable" into a diagnostic. Rethrows all others. */
function toOutageDiagnosticsOrThrow(error: unknown): readonly Diagnostic[] {
  if (getExitCode(error) !== EXIT_CODE.unavailable) throw error
  return [{ severity: 'error', check: 'availability', message: getErrorMessage(error) }]
}

/** A warning may concern a setting that is unsafe or could not be read, so it rules out "safe". */
function formatVerdict(failure: Diagnostic | undefined, hasWarnings: boolean): string {
  if (!failure) return hasWarnings ? 'no errors, but see the warnings above' : 'safe'
  const isMisconfigured = getFailureExitCode(failure) === EXIT_CODE.invalidConfig
  return styleText(
    'red',
    isMisconfigured ? 'unsafe or unusable; see the errors above' : 'locks are unavailable',
  )
}

function getFailureExitCode(failure: Diagnostic): number {
  if (failure.check.endsWith('availability')) return EXIT_CODE.unavailable
  return failure.check.endsWith('permissions')
    ? EXIT_CODE.permissionDenied
    : EXIT_CODE.invalidConfig
}
