/** `holdfast doctor`: checks the server and prints what it found. */
import { styleText } from 'node:util'
import type { Diagnostic } from '../../contract.ts'
import { clean } from '../../util/format.ts'
import { advice, error as failed } from '../../backends/shared/diagnostics.ts'
import { messageOf } from '../../util/error-info.ts'
import type { CliCommand } from '../args.ts'
import { COMMON, define } from '../args.ts'
import { ONLY_HERE, isUnnamed, withLocks } from '../open-client.ts'
import { EXIT, exitCodeOf } from '../exit.ts'
import { columns } from '../terminal.ts'
import { answer } from '../output.ts'

/** Longer lines are hard to read, however wide the terminal is. */
const WIDEST = 120

export const doctor: CliCommand = define({
  summary: 'check a server and its settings',
  about: [
    'Check a server before you trust it: its latency, version and clock, settings that endanger locks, and what this user may do.',
  ],
  options: COMMON,
  examples: [
    { text: 'before you trust a server', line: 'holdfast doctor --url redis://127.0.0.1' },
  ],
  async start({ values: { url } }) {
    const { kind, findings } = await withLocks(url, async (locks) => {
      const unnamed = isUnnamed(url) ? [advice('server', ONLY_HERE)] : []
      return {
        kind: locks.backendKind,
        findings: [...(await locks.diagnose().catch(unreachable)), ...unnamed],
      }
    })
    const error = findings.find(({ severity }) => severity === 'error')
    const rows = findings.map(({ severity, check, message }) => {
      return [severity === 'error' ? 'ERROR' : severity, clean(check), clean(message)]
    })
    const table = columns(rows, '', Math.min(process.stdout.columns || WIDEST, WIDEST))
    const safe = findings.some(({ severity }) => severity === 'warning')
      ? 'safe, apart from the advice above'
      : 'safe'
    const verdict = error ? styleText('red', isAway(error) ? 'not reachable' : 'not safe') : safe
    answer(`${table}\n${kind}: ${verdict}\n`, {
      backendKind: kind,
      ok: !error,
      diagnostics: findings,
    })
    return { code: error ? exitCodeFor(error) : 0 }
  },
})

/** @throws the error, if the server has answered */
function unreachable(thrown: unknown): readonly Diagnostic[] {
  if (exitCodeOf(thrown) !== EXIT.unavailable) throw thrown
  return [failed('reachability', `no answer: ${messageOf(thrown)}`)]
}

function isAway({ check }: Diagnostic): boolean {
  return check.endsWith('reachability')
}

function exitCodeFor(error: Diagnostic): number {
  if (isAway(error)) return EXIT.unavailable
  return error.check.endsWith('rights') ? EXIT.denied : EXIT.config
}
