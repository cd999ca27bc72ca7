/** Generates the comparison page and its images from the results of `npm run compare`. */

import { readFileSync, writeFileSync } from 'node:fs'
import { OUTCOMES, type Round } from './analyze-round.ts'
import { FAULTS, isApplicable } from './faults.ts'
import { type Lock, LOCKS } from './locks.ts'
import { PHONE, WIDE, frozenPicture } from './picture.ts'

export interface Results {
  /** The machine of the latest run, such as `2 cores`. */
  readonly machine: string
  /** By package and server. */
  readonly versions: Readonly<Record<string, string>>
  /** The rounds of each cell: `holdfast default on Redis, pause`. */
  readonly cells: Readonly<Record<string, readonly Round[]>>
}

const RESULTS = 'bench/results/faults.json'

export function readResults(): Results {
  return JSON.parse(readFileSync(RESULTS, 'utf8')) as Results
}

export function cellName(lock: string, fault: string): string {
  return `${lock}, ${fault}`
}

/** A cell of a table. A bad result is shown in bold. */
interface Summary {
  readonly text: string
  readonly isBad: boolean
}

/** Shows a count, or its range if the rounds differ. */
function summarizeCounts(counts: readonly number[]): Summary {
  const [min, max] = [Math.min(...counts), Math.max(...counts)]
  return { text: min === max ? `${max}` : `${min}–${max}`, isBad: max > 0 }
}

function summarizeWrongChecks(rounds: readonly Round[]): Summary {
  const { text, isBad } = summarizeCounts(rounds.map(({ afterWrongCheck }) => afterWrongCheck))
  const notes = [
    ...(rounds.some(({ isUndetected }) => isUndetected) ? ['undetected'] : []),
    ...(rounds.some(({ hasCrashed }) => hasCrashed) ? ['crashed'] : []),
  ]
  return { text: [text, ...notes].join(', '), isBad }
}

function summarizeWritesInProgress(rounds: readonly Round[]): Summary {
  if (rounds.every(({ data }) => data === 'no takeover'))
    return { text: 'no takeover', isBad: false }
  return summarizeCounts(rounds.map(({ inProgress }) => inProgress))
}

/** Shows the worst outcome and, if it is bad but did not occur in every round, how often it did. */
function summarizeData(rounds: readonly Round[]): Summary {
  const worst = OUTCOMES.findLast((outcome) => rounds.some(({ data }) => data === outcome))!
  const worstRounds = rounds.filter(({ data }) => data === worst)
  const isBad = worst === 'locked out' || worst === 'overwritten'
  // A process that has crashed cannot finish its slow write, so nothing was put to the test.
  if (!isBad && worstRounds.every(({ hasCrashed }) => hasCrashed)) return { text: 'crashed', isBad }
  const isMixed = isBad && worstRounds.length < rounds.length
  return { text: isMixed ? `${worst} in ${worstRounds.length} of ${rounds.length}` : worst, isBad }
}

/** One line about a cell, for a terminal. */
export function formatCell(name: string, rounds: readonly Round[]): string {
  if (rounds.length === 0) return `${name}: not measured`
  const inProgress = summarizeCounts(rounds.map((round) => round.inProgress)).text
  const stale = `after a wrong check: ${summarizeWrongChecks(rounds).text}; in progress: ${inProgress}`
  return `${name}: ${summarizeData(rounds).text} (${stale})`
}

/** The package's name on npm. Two versions of redlock are installed under aliases. */
function getNpmName({ packageName }: Lock): string {
  return packageName.replace(/^redlock\d$/, 'redlock')
}

function formatTitle({ packageName, variant }: Lock): string {
  return `${packageName.replace(/^redlock(\d)$/, 'redlock $1')} ${variant}`
}

function renderTable(head: readonly string[], rows: readonly (readonly string[])[]): string[] {
  const toLine = (texts: readonly string[]): string => `| ${texts.join(' | ')} |`
  return [toLine(head), `|${'---|'.repeat(head.length)}`, ...rows.map(toLine)]
}

function renderLocks({ versions }: Results): string[] {
  const locks = Object.values(LOCKS)
  const others = locks.filter(({ packageName }) => packageName !== 'holdfast')
  const packageCount = new Set(others.map(getNpmName)).size
  const rows = locks.map((lock) => [
    formatTitle(lock),
    versions[lock.packageName] ?? '–',
    lock.server,
    lock.check,
    lock.isRoundTrip ? 'yes' : 'no',
    lock.fencing ?? 'none',
  ])
  return [
    `We measured ${others.length} configurations of ${packageCount} other packages, and ${locks.length - others.length} configurations of holdfast.`,
    '',
    ...renderTable(
      ['lock', 'version', 'server', 'check before each write', 'round trip', 'fencing'],
      rows,
    ),
  ]
}

interface Column {
  readonly title: string
  readonly fault: string
  readonly summarize: (rounds: readonly Round[]) => Summary
}

function renderResults({ cells }: Results, columns: readonly Column[]): string[] {
  const rows = Object.entries(LOCKS).map(([name, lock]) => {
    const texts = columns.map(({ fault, summarize }) => {
      if (!isApplicable(fault, lock.server)) return '–'
      const rounds = cells[cellName(name, fault)]
      if (!rounds) return 'not measured'
      const { text, isBad } = summarize(rounds)
      return isBad ? `**${text}**` : text
    })
    return [formatTitle(lock), lock.server, ...texts]
  })
  return renderTable(['lock', 'server', ...columns.map(({ title }) => title)], rows)
}

function listFaultColumns(summarize: Column['summarize']): Column[] {
  return Object.keys(FAULTS).map((fault) => ({ title: fault, fault, summarize }))
}

function renderStaleWrites(results: Results): string[] {
  const [pause, ...others] = listFaultColumns(summarizeWrongChecks)
  return renderResults(results, [
    { title: 'pause in a write', fault: 'pause', summarize: summarizeWritesInProgress },
    { ...pause!, title: 'pause between writes' },
    ...others,
  ])
}

function renderVersions({ machine, versions, cells }: Results): string[] {
  const servers = [...new Set(Object.values(LOCKS).map(({ server }) => server))]
  const named = servers.flatMap((server) =>
    versions[server] ? [`${server} ${versions[server]}`] : [],
  )
  const least = Math.min(...Object.values(cells).map(({ length }) => length))
  return [
    `Measured by \`npm run compare\` on ${machine}.`,
    `The servers were ${named.join(', ')}.`,
    `Each result comes from at least ${least === 1 ? 'one round' : `${least} rounds`}.`,
  ]
}

/** The generated sections of each document. Each lies between two HTML comments that name it. */
const PARTS: Readonly<Record<string, Readonly<Record<string, (results: Results) => string[]>>>> = {
  'bench/faults/README.md': {
    locks: renderLocks,
    'stale writes': renderStaleWrites,
    data: (results) => renderResults(results, listFaultColumns(summarizeData)),
    rounds: renderVersions,
  },
}

/** @returns The up-to-date content of each generated file, by path. */
export function renderPages(results: Results): ReadonlyMap<string, string> {
  const frozen = (lock: string) => results.cells[cellName(lock, 'pause')]
  return new Map([
    ['docs/images/frozen.svg', frozenPicture(frozen, WIDE)],
    ['docs/images/frozen-phone.svg', frozenPicture(frozen, PHONE)],
    ...Object.entries(PARTS).map(([path, parts]): [string, string] => {
      let text = readFileSync(path, 'utf8')
      for (const [part, write] of Object.entries(parts)) {
        const [start, end] = [
          `<!-- npm run compare writes: ${part} -->\n`,
          `\n<!-- end of: ${part} -->`,
        ]
        const [before, after] = [text.split(start)[0]!, text.split(end)[1]!]
        text = [before, start, '\n', write(results).join('\n'), '\n', end, after].join('')
      }
      return [path, text]
    }),
  ])
}

export function writePages(results: Results): void {
  // Rounds finish in any order, so sort the cells to keep the file's diffs small.
  const entries = Object.entries(results.cells).sort(([a], [b]) => (a < b ? -1 : 1))
  const sorted = { ...results, cells: Object.fromEntries(entries) }
  writeFileSync(RESULTS, `${JSON.stringify(sorted, undefined, 1)}\n`)
  for (const [path, text] of renderPages(results)) writeFileSync(path, text)
}
