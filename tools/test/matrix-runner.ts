/** Decides when a row of tools/test/matrix.mjs runs, and records each attempt. */

import { execFileSync } from 'node:child_process'
import { randomInt } from 'node:crypto'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { existsSync, mkdtempSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'

/** Has one line for each attempt in this clone, oldest first. */
export const RESULTS_FILE = 'tools/matrix-results.jsonl'

export interface Outcome {
  /** `incomplete`: no test failed, but a server, a package or a program was missing. */
  readonly result: 'passed' | 'failed' | 'incomplete' | 'interrupted'
  readonly versions?: readonly string[]
  readonly passedTests?: number
  readonly failures?: readonly string[]
  /** The conformance cases that were restarted after a timeout under lag. */
  readonly retries?: readonly string[]
}

export interface Attempt extends Outcome {
  readonly row: string
  /** The git tree of src/. */
  readonly tree: string
  readonly startedAt: string
  readonly seed: number
  readonly seconds?: number
}

export interface RunOptions {
  readonly root: string
  /** The tree of src/ that dist/ was built from. */
  readonly tree: string
  readonly runRow: (row: string, seed: number) => Promise<Outcome>
  /** Also runs the rows that have passed on this tree. */
  readonly isRepeating?: boolean
  readonly seed?: number
}

/**
 * Waits until no other matrix runs on this machine, and returns a function that releases that lock.
 *
 * One row can use every core: its fast tests, mutants and overload grow with the machine. The lock
 * is a UDP port, which the system frees after a crash, and does not rely on the code under test.
 */
export async function reserveMachine(port: number, onWait: () => void): Promise<() => void> {
  for (let isFirst = true; ; isFirst = false) {
    const socket = createSocket('udp4').unref()
    try {
      await once(socket.bind(port, '127.0.0.1'), 'listening')
      return () => void socket.close()
    } catch (error) {
      socket.close()
      if ((error as NodeJS.ErrnoException).code !== 'EADDRINUSE') throw error
    }
    if (isFirst) onWait()
    await sleep(250)
  }
}

/**
 * Runs each row that has not passed on this tree, once, and one after the other.
 *
 * @throws If src/ changes during the run.
 */
export async function runRows(rows: readonly string[], options: RunOptions): Promise<void> {
  const { root, tree, runRow, isRepeating = false } = options
  for (const row of rows) {
    const earlier = readAttempts(root).filter((attempt) => attempt.row === row)
    if (!isRepeating && earlier.findLast((each) => each.tree === tree)?.result === 'passed')
      continue
    // A row keeps its seed until it passes, because another seed could miss the same bug.
    const last = earlier.at(-1)
    const seed = options.seed ?? (last && last.result !== 'passed' ? last.seed : randomInt(2 ** 31))
    const startedAt = new Date().toISOString()
    const started: Attempt = { row, result: 'interrupted', tree, startedAt, seed }
    // Recorded first, so that a row that hangs and is killed stays visible too.
    record(root, started)
    const outcome = await runRow(row, seed)
    const seconds = Math.round((Date.now() - Date.parse(startedAt)) / 1000)
    const hasChanged = hashSources(root) !== tree
    const result = hasChanged ? 'interrupted' : outcome.result
    record(root, { ...started, seconds, ...outcome, result }, started)
    if (hasChanged) throw new Error(`src/ changed while "${row}" ran. Start the matrix again.`)
  }
}

/** Describes the last result of each row on a tree, and every attempt that was not a clean pass. */
export function summarize(
  rows: readonly string[],
  { root, tree }: Pick<RunOptions, 'root' | 'tree'>,
): { readonly text: string; readonly hasPassed: boolean } {
  const attemptsOnTree = readAttempts(root).filter((attempt) => attempt.tree === tree)
  const lines: string[] = []
  let passedCount = 0
  let rerunCount = 0
  for (const row of rows) {
    const attempts = attemptsOnTree.filter((attempt) => attempt.row === row)
    const result = attempts.at(-1)?.result ?? 'not run'
    lines.push(`${result.padEnd(12)} ${row}`, ...attempts.flatMap(describeProblems))
    if (result !== 'passed') continue
    passedCount += 1
    if (attempts.some((attempt) => attempt.result === 'failed')) rerunCount += 1
  }
  const reruns = rerunCount > 0 ? `, ${rerunCount} of them only after a failure` : ''
  lines.push(`${passedCount} of ${rows.length} rows passed on the tree ${tree} of src/${reruns}`)
  return { text: lines.join('\n'), hasPassed: passedCount === rows.length }
}

function describeProblems(attempt: Attempt): string[] {
  const { row, result, startedAt, seed, failures = [], retries = [] } = attempt
  if (result === 'passed' && retries.length === 0) return []
  return [
    `  ${startedAt} ${result}: HOLDFAST_SEED=${seed} npm run test:matrix '${row}'`,
    ...[...failures, ...retries].map((line) => `    ${line}`),
  ]
}

/** Returns the recorded attempts, oldest first. */
export function readAttempts(root: string): Attempt[] {
  const file = join(root, RESULTS_FILE)
  const lines = existsSync(file) ? readFileSync(file, 'utf8').split('\n') : []
  return lines.flatMap((line, index) => (line.trim() ? parseAttempt(line, index + 1) : []))
}

/** Throws if the line is damaged, because skipping it could hide a failure. */
function parseAttempt(line: string, lineNumber: number): Attempt {
  try {
    const attempt = JSON.parse(line) as Attempt
    if (attempt.row && attempt.result && attempt.tree && Date.parse(attempt.startedAt))
      return attempt
  } catch {
    // Reported below, with the line's number.
  }
  throw new Error(
    `Line ${lineNumber} of ${RESULTS_FILE} is damaged. Delete that line, and run its row with --again.`,
  )
}

function record(root: string, attempt: Attempt, replaced?: Attempt): void {
  const lines = [...readAttempts(root), attempt]
    .map((each) => JSON.stringify(each))
    .filter((line) => line !== JSON.stringify(replaced))
  const file = join(root, RESULTS_FILE)
  // A crash in the middle of a write must not lose the earlier results.
  writeFileSync(`${file}.tmp`, `${lines.join('\n')}\n`)
  renameSync(`${file}.tmp`, file)
}

/**
 * Returns what `git rev-parse HEAD:src` would print if all of src/ were committed. Uses a separate
 * index and object directory, so the repository is not modified.
 */
export function hashSources(root: string): string {
  const scratch = mkdtempSync(join(tmpdir(), 'holdfast-matrix-'))
  const env = { ...process.env }
  const git = (...args: string[]): string =>
    execFileSync('git', args, { cwd: root, encoding: 'utf8', env }).trim()
  try {
    const objects = resolve(root, git('rev-parse', '--git-path', 'objects'))
    env['GIT_ALTERNATE_OBJECT_DIRECTORIES'] = objects
    env['GIT_OBJECT_DIRECTORY'] = scratch
    env['GIT_INDEX_FILE'] = join(scratch, 'index')
    git('add', '--all', 'src')
    return git('write-tree', '--prefix=src/')
  } finally {
    rmSync(scratch, { recursive: true, force: true })
  }
}
