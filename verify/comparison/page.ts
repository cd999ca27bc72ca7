/** Generates the comparison page and its images from the results of `npm run compare`. */
import { readFileSync, writeFileSync } from 'node:fs'
import type { Round } from './cell.ts'
import { FAULTS } from './cell.ts'
import { LOCKS } from './locks.ts'
import { PHONE, WIDE, frozenPicture } from './picture.ts'

export interface Results {
  /** By package and server. */
  readonly versions: Readonly<Record<string, string>>
  /** The rounds of each cell: `redlock using, pause`. A cell that cannot be measured is empty. */
  readonly cells: Readonly<Record<string, readonly Round[]>>
}

const RESULTS = 'verify/comparison/results.json'

export function readResults(): Results {
  return JSON.parse(readFileSync(RESULTS, 'utf8')) as Results
}

export function cellName(lock: string, fault: string): string {
  return `${lock}, ${fault}`
}

function longest(times: readonly number[]): string {
  const seconds = (Math.max(...times) / 1000).toFixed(1)
  return seconds === '0.0' ? 'under 0.1 s' : `${seconds} s`
}

/** Summarizes whether A and B overlapped, and the longest overlap. */
function summarize(rounds: readonly Round[]): string {
  if (rounds.every(({ overlapMs }) => overlapMs === 0))
    return rounds.some(({ hasCrashed }) => hasCrashed) ? 'ok, process crashed' : 'ok'
  return rounds.every(({ isNotified }) => isNotified)
    ? `overlap, ${longest(rounds.map(({ overlapMs }) => overlapMs))}`
    : 'overlap, undetected'
}

/** One line about a cell, for a terminal. */
export function formatCell(name: string, rounds: readonly Round[]): string {
  if (rounds.length === 0) return `${name}: not possible here`
  return `${name}: ${summarize(rounds)}; idle for ${longest(rounds.map(({ idleMs }) => idleMs))}`
}

/** The table's columns. `late` never causes an overlap, so the page describes it in prose. */
const COLUMNS = Object.keys(FAULTS).filter((fault) => fault !== 'late')

function renderTable({ versions, cells }: Results): string[] {
  const rows = Object.entries(LOCKS).map(([lock, { server, packageName, how }]) => {
    const title = `${packageName.replace(/^redlock\d$/, 'redlock')} ${versions[packageName]} \`${how}\``
    const texts = COLUMNS.map((fault) => cells[cellName(lock, fault)] ?? []).map((rounds) =>
      rounds.length === 0 ? '–' : summarize(rounds).replace(/^overlap.*/, '**$&**'),
    )
    return `| ${[title, server, ...texts].join(' | ')} |`
  })
  return [
    `| lock | server | ${COLUMNS.join(' | ')} |`,
    `|---|---|${'---|'.repeat(COLUMNS.length)}`,
    ...rows,
  ]
}

function renderVersions({ versions, cells }: Results): string[] {
  const servers = [...new Set(Object.values(LOCKS).map(({ server }) => server))]
  const named = servers.flatMap((server) =>
    versions[server] ? [`${server} ${versions[server]}`] : [],
  )
  const least = Math.min(
    ...Object.values(cells).flatMap(({ length }) => (length === 0 ? [] : [length])),
  )
  return [
    `${named.join(', ')}. Each cell was measured at least ${least === 1 ? 'once' : `${least} times`}.`,
  ]
}

/** The titles of the example timelines, by cell. */
const EXAMPLES: Readonly<Record<string, string>> = {
  'redlock5 using, pause': 'A resumes, and writes before it detects the loss',
}

function renderExamples({ cells }: Results): string[] {
  return Object.entries(EXAMPLES).flatMap(([name, title]) => {
    const { timeline = [] } = cells[name]?.find(({ overlapMs }) => overlapMs > 0) ?? {}
    return timeline.length === 0
      ? []
      : [`**${title}** (${name}):`, '', '```text', ...timeline, '```', '']
  })
}

/** The generated sections of each document. Each lies between two HTML comments that name it. */
const PARTS: Readonly<Record<string, Readonly<Record<string, (results: Results) => string[]>>>> = {
  'docs/fault-comparison.md': {
    table: renderTable,
    rounds: renderVersions,
    examples: renderExamples,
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
  writeFileSync(RESULTS, `${JSON.stringify(results, undefined, 1)}\n`)
  for (const [path, text] of renderPages(results)) writeFileSync(path, text)
}
