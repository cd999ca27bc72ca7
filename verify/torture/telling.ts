/** The output of `npm run verify`: progress, a line for each trial, and a verdict. */
import type { Judgement } from '../operations.ts'
import type { Trial, Verdict } from '../report.ts'
import { verdictOf } from '../report.ts'
import type { Planned, VerifyOptions } from './verify.ts'

/** An output sink. */
export interface Ear {
  /** Prints a permanent line. */
  line(text: string): void
  /** Shows a progress message, which the next output replaces. */
  now(text: string): void
}

/** The exit code of each verdict. A run that proves nothing is not a success. */
export const EXIT_CODES: Readonly<Record<Verdict, number>> = {
  held: 0,
  violated: 1,
  'proved nothing': 2,
}

const MOST_SHOWN = 5

export function tellTo(ear: Ear): VerifyOptions['tell'] {
  let place = ''
  return {
    begins: ({ backend, fault }, number, count) => {
      place = `${number} of ${count}: ${backend}, ${fault}`
      ear.now(place)
    },
    struck: (_: Planned, strikes) => ear.now(`${place}: ${counted(strikes, 'strike')}`),
    ended: (trial) => {
      for (const line of linesAbout(trial)) ear.line(line)
    },
  }
}

function linesAbout({
  backend,
  fault,
  verdict,
  why,
  figures,
  porcupine,
  violations,
  timeline,
  seed,
}: Trial): string[] {
  const { strikes, operations, overlaps, refused } = figures
  const about = [
    counted(strikes, 'strike'),
    counted(operations, 'operation'),
    `${counted(refused, 'stale access', 'stale accesses')} rejected`,
    ...(overlaps === 0 ? [] : [counted(overlaps, 'overlap')]),
    ...(porcupine === undefined ? [] : [answerOf(porcupine)]),
  ]
  const first = `${verdict.padEnd(14)}  ${backend}, ${fault}: ${about.join(', ')}`
  if (verdict === 'held') return [first]
  if (verdict === 'proved nothing') return [first, `    ${why}`]
  const [shown, ...others] = violations
    .slice(0, MOST_SHOWN)
    .map(({ checker, text }) => `    ${checker}: ${text}`)
  const more = violations.length - MOST_SHOWN
  return [
    first,
    shown!,
    ...timeline.map((line) => `        ${line}`),
    ...others,
    ...(more > 0 ? [`    and ${more} more`] : []),
    `    to reproduce: npm run verify -- --backend ${backend} --fault ${fault} --seed ${seed}`,
  ]
}

function answerOf({ operations, refused, planted }: Judgement): string {
  const all = counted(operations, 'acquire or release', 'acquires and releases')
  const verdict =
    refused.length === 0 ? `accepts ${all}` : `rejects ${counted(refused.length, 'name')} in ${all}`
  return `Porcupine ${verdict}, and finds ${counted(planted.length, 'injected violation')}`
}

const CONCLUSIONS: Readonly<Record<Verdict, string>> = {
  held: 'no guarantee was violated',
  violated: 'a guarantee was violated',
  'proved nothing': 'a server did not start, or a fault had no effect',
}

/** Formats the overall verdict, with the numbers of trials, faults and operations. */
export function conclusionOf(trials: readonly Trial[]): string {
  const sum = (of: 'strikes' | 'operations'): number =>
    trials.reduce((total, { figures }) => total + figures[of], 0)
  const verdict = verdictOf(trials)
  const amount = `${counted(trials.length, 'trial')}, ${counted(sum('strikes'), 'strike')}, ${counted(sum('operations'), 'operation')}`
  return `${verdict}: ${CONCLUSIONS[verdict]} (${amount})`
}

/** `1 grant`, `12,345 grants` */
function counted(value: number, one: string, many = `${one}s`): string {
  return `${value.toLocaleString('en')} ${value === 1 ? one : many}`
}
