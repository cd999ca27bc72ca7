/** The output of `npm run verify`: progress, a line for each test, and a verdict. */

import type { PorcupineResult } from '../operations.ts'
import { combineVerdicts, type TestResult, type Verdict } from '../report.ts'
import type { TestCase, VerifyOptions } from './verify.ts'

/** An output sink. */
export interface Output {
  /** Prints a permanent line. */
  line(text: string): void
  /** Shows a progress message, which the next output replaces. */
  progress(text: string): void
}

/** The exit code of each verdict. A run that proves nothing is not a success. */
export const EXIT_CODES: Readonly<Record<Verdict, number>> = {
  valid: 0,
  invalid: 1,
  unknown: 2,
}

const MAX_VIOLATIONS_SHOWN = 5

export function createReporter(output: Output): VerifyOptions['reporter'] {
  let label = ''
  return {
    onStart: ({ backend, fault }, position, count) => {
      label = `${position} of ${count}: ${backend}, ${fault}`
      output.progress(label)
    },
    onInjected: (_: TestCase, injections) =>
      output.progress(`${label}: ${formatCount(injections, 'injection')}`),
    onEnd: (result) => {
      for (const line of formatResult(result)) output.line(line)
    },
  }
}

function formatResult({
  backend,
  fault,
  verdict,
  reason,
  stats,
  porcupine,
  violations,
  timeline,
  seed,
}: TestResult): string[] {
  const { injections, operations, overlaps, rejected } = stats
  const details = [
    formatCount(injections, 'injection'),
    formatCount(operations, 'operation'),
    `${formatCount(rejected, 'stale access', 'stale accesses')} rejected`,
    ...(overlaps === 0 ? [] : [formatCount(overlaps, 'overlap')]),
    ...(porcupine === undefined ? [] : [formatPorcupine(porcupine)]),
  ]
  const first = `${verdict.padEnd(7)}  ${backend}, ${fault}: ${details.join(', ')}`
  if (verdict === 'valid') return [first]
  if (verdict === 'unknown') return [first, `    ${reason}`]
  const [shown, ...others] = violations
    .slice(0, MAX_VIOLATIONS_SHOWN)
    .map(({ checker, text }) => `    ${checker}: ${text}`)
  const more = violations.length - MAX_VIOLATIONS_SHOWN
  return [
    first,
    shown!,
    ...timeline.map((line) => `        ${line}`),
    ...others,
    ...(more > 0 ? [`    and ${more} more`] : []),
    `    to reproduce: npm run verify -- --backend ${backend} --fault ${fault} --seed ${seed}`,
  ]
}

function formatPorcupine({ operations, rejected, injected }: PorcupineResult): string {
  const all = formatCount(operations, 'acquire or release', 'acquires and releases')
  const verdict =
    rejected.length === 0
      ? `accepts ${all}`
      : `rejects ${formatCount(rejected.length, 'name')} in ${all}`
  return `Porcupine ${verdict}, and finds ${formatCount(injected.length, 'injected violation')}`
}

const CONCLUSIONS: Readonly<Record<Verdict, string>> = {
  valid: 'no guarantee was violated',
  invalid: 'a guarantee was violated',
  unknown: 'a server did not start, or a fault had no effect',
}

/** Formats the overall verdict, with the numbers of tests, faults and operations. */
export function formatSummary(results: readonly TestResult[]): string {
  const sum = (of: 'injections' | 'operations'): number =>
    results.reduce((total, { stats }) => total + stats[of], 0)
  const verdict = combineVerdicts(results)
  const amount = `${formatCount(results.length, 'test')}, ${formatCount(sum('injections'), 'injection')}, ${formatCount(sum('operations'), 'operation')}`
  return `${verdict}: ${CONCLUSIONS[verdict]} (${amount})`
}

/** `1 grant`, `12,345 grants` */
function formatCount(value: number, one: string, many = `${one}s`): string {
  return `${value.toLocaleString('en')} ${value === 1 ? one : many}`
}
