/**
 * Line coverage from V8's block counters. Only lines inside functions count, because an import
 * alone runs the others. Node strips types without moving any code, so no source map is needed.
 */

import { readdirSync, readFileSync } from 'node:fs'
import type { Profiler } from 'node:inspector'
import { Session } from 'node:inspector/promises'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'

const FOLDERS = [
  'core/',
  'primitives/',
  'jobs/',
  'queue/',
  'store/',
  ...['memory', 'etcd', 'redis'].map((name) => `backends/${name}/`),
]
const GENERATED_FOLDER = 'backends/etcd/grpc/proto/'

/** The states of a character. When two processes disagree, the larger one is right. */
const OUTSIDE_FUNCTIONS = 0
const MISSED = 1
const EXECUTED = 2

/** The state of each character, by the file's path in `src/`. */
export type Coverage = Map<string, Uint8Array>

/** Must be called before the sources are imported. The returned function can be called once. */
export async function startCoverage(sourceDir: string): Promise<() => Promise<Coverage>> {
  const session = new Session()
  session.connect()
  await session.post('Profiler.enable')
  await session.post('Profiler.startPreciseCoverage', { callCount: true, detailed: true })
  return async () => {
    const filesByUrl = new Map(
      readdirSync(sourceDir, { recursive: true, encoding: 'utf8' })
        .map((file) => file.replaceAll('\\', '/'))
        .filter((file) => /(?<!\.d)\.ts$/.test(file) && !file.startsWith(GENERATED_FOLDER))
        .filter((file) => FOLDERS.some((folder) => file.startsWith(folder)))
        .map((file) => [pathToFileURL(join(sourceDir, file)).href, file]),
    )
    // A file that no schedule has loaded counts as missed.
    await Promise.all([...filesByUrl.keys()].map((url) => import(url)))
    const coverage: Coverage = new Map()
    for (const { url, functions } of (await session.post('Profiler.takePreciseCoverage')).result) {
      const file = filesByUrl.get(url)
      if (file) coverage.set(file, toStates(functions))
    }
    return coverage
  }
}

function toStates([module, ...functions]: readonly Profiler.FunctionCoverage[]): Uint8Array {
  const states = new Uint8Array(module!.ranges[0]!.endOffset)
  const outermostFirst = functions
    // The initializer of a class's fields also spans its type declarations.
    .filter(({ functionName }) => !functionName.startsWith('<'))
    .flatMap(({ ranges }) => ranges)
    .sort((a, b) => a.startOffset - b.startOffset || b.endOffset - a.endOffset)
  for (const { count, startOffset, endOffset } of outermostFirst)
    states.fill(count > 0 ? EXECUTED : MISSED, startOffset, endOffset)
  return states
}

export function addCoverage(total: Coverage, coverage: Coverage): void {
  for (const [file, states] of coverage) {
    const before = total.get(file)
    total.set(
      file,
      states.map((state, index) => Math.max(state, before?.[index] ?? state)),
    )
  }
}

interface Line {
  readonly number: number
  /** Whether its first word has run. */
  readonly isReached: boolean
  /** Whether all of its branches have run. */
  readonly isComplete: boolean
}

/** Lists the lines that were never reached, and then the totals of each folder. */
export function formatCoverage(coverage: Coverage, sourceDir: string): string {
  const files = [...coverage].map(([file, states]) => ({
    file,
    lines: listLines(readFileSync(join(sourceDir, file), 'utf8'), states),
  }))
  const gaps = files.flatMap(({ file, lines }) =>
    lines.every(({ isReached }) => isReached) ? [] : `  ${file}: ${formatGaps(lines)}`,
  )
  const totals = FOLDERS.map((folder) => {
    const lines = files.flatMap(({ file, lines }) => (file.startsWith(folder) ? lines : []))
    const share = (key: 'isReached' | 'isComplete'): string =>
      ((100 * lines.filter((line) => line[key]).length) / lines.length).toFixed(1)
    return `  ${folder.padEnd(17)} ${share('isReached')}% of ${lines.length} lines, ${share('isComplete')}% with all their branches`
  })
  return ['Lines never reached:', ...gaps.sort(), '', 'Line coverage:', ...totals].join('\n')
}

/** Leaves out comments, and lines that only have punctuation. */
function listLines(source: string, states: Uint8Array): Line[] {
  let nextOffset = 0
  return source.split('\n').flatMap((text, index) => {
    const offset = nextOffset
    nextOffset += text.length + 1
    if (/^\s*(?:\/\/|\/\*|\*(?: |\/|$))/.test(text)) return []
    const words = [...text.matchAll(/\w+/g)]
      .map((word) => states[offset + word.index])
      .filter((state) => state !== OUTSIDE_FUNCTIONS)
    if (words.length === 0) return []
    return {
      number: index + 1,
      isReached: words[0] === EXECUTED,
      isComplete: !words.includes(MISSED),
    }
  })
}

function formatGaps(lines: readonly Line[]): string {
  const gaps: number[][] = []
  for (const [index, { number, isReached }] of lines.entries()) {
    if (isReached) continue
    if (lines[index - 1]?.isReached === false) gaps.at(-1)![1] = number
    else gaps.push([number])
  }
  return gaps.map((gap) => gap.join('-')).join(' ')
}
