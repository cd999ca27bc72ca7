/** Scans of broken sources. They start many processes, so only the row `exhaustive` runs them. */

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { text as readText } from 'node:stream/consumers'
import { expect, onTestFinished, test, vi } from 'vitest'
import { SOURCE_DIR } from '../library.ts'
import { withMutatedSources } from '../mutant.ts'
import { simulate, SIMULATE_ARGS } from '../simulate.ts'
import { formatSummary, hasPassed } from './report.ts'
import { Scan, type ScanOptions } from './scan.ts'

/** Calls `work` with sources in which each new client runs `code`. */
function withBug<T>(code: string, work: (sourceDir: string) => Promise<T>): Promise<T> {
  const find = 'return connectWith(ALL_BACKENDS, args, limits)'
  const patches = [{ file: 'connect/connect.ts', find, replace: `${code}; ${find}` }]
  return withMutatedSources({ name: 'bug', patches }, SOURCE_DIR, work)
}

/** By default, runs one schedule of each of two models. */
async function runScan(sourceDir: string, options: Partial<ScanOptions> = {}): Promise<Scan> {
  const scan = new Scan({
    models: ['memory', 'elections'],
    workers: 1,
    durationMs: 0,
    firstSeed: 3,
    sourceDir,
    signal: new AbortController().signal,
    onNewGroup() {},
    ...options,
  })
  await scan.run()
  return scan
}

test('a scan continues after failures, and reports each group once', async () => {
  const stop = new AbortController()
  const reported: string[] = []
  const code = `
    globalThis.clients = (globalThis.clients ?? 0) + 1
    if (globalThis.clients === 15) throw new TypeError('fatal')
    void Promise.reject(new Error('client ' + globalThis.clients))`
  const scan = await withBug(code, (sourceDir) =>
    runScan(sourceDir, {
      models: ['memory'],
      durationMs: Infinity,
      signal: stop.signal,
      onNewGroup({ checker, text }) {
        if (reported.push(`${checker}: ${text}`) === 2) stop.abort()
      },
    }),
  )
  expect(reported).toEqual(['unhandled-rejection: Error: client 1', 'crash: TypeError: fatal'])
  expect(formatSummary(scan)).toMatch(
    /schedules, such as 3, 4.*\n {2}npm run simulate -- --model memory --seeds 3\n/,
  )
  expect(hasPassed(scan, 1)).toBe(false)
})

test.for([
  ['crash', "process.kill(process.pid, 'SIGKILL')", {}],
  ['hang', 'for (;;) {}', { timeoutMs: 100 }],
] as const)('a worker is replaced after a %s', async ([checker, code, options]) => {
  const { groups } = await withBug(code, (sourceDir) => runScan(sourceDir, options))
  expect([...groups.values()]).toMatchObject([
    { model: 'memory', checker, seeds: [3] },
    { model: 'elections', checker, seeds: [3] },
  ])
})

test('a failure does not count if the baseline has it too', async () => {
  const known: string[] = []
  const { groups } = await withBug("void Promise.reject('old')", (sourceDir) =>
    runScan(sourceDir, {
      baselineDir: sourceDir,
      onBaselineFailure: ({ text }) => known.push(text),
    }),
  )
  expect(known).toEqual(['old', 'old'])
  expect(groups.size).toBe(0)
})

test('sources that cannot be loaded end the scan, instead of counting as a catch', async () => {
  await expect(withBug('(', runScan)).rejects.toThrow(/did not start.*SyntaxError/s)
})

test('a scan ends when it catches a mutant, and its command replays the failure', async ({
  signal,
}) => {
  const args = '--minutes 20 --first-seed 1 --model memory --workers 1 --mutant counter-resets'
  const output = await simulate(signal, ...args.split(' '))
  expect(output).toMatch(/counter-resets: caught after \d+ schedules, [\d.]+ CPU seconds/)
  const [, failure, replay] = /^memory: (.*)\n {2}npm run simulate -- (.*)/m.exec(output)!
  expect(await simulate(signal, ...replay!.split(' '), '--trace')).toContain(failure)
})

test('a replay catches a mutant that only causes an unhandled rejection', async ({ signal }) => {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-scan-'))
  onTestFinished(() => rmSync(folder, { recursive: true }))
  const file = join(folder, 'mutants.mjs')
  const find = 'return connectWith(ALL_BACKENDS, args, limits)'
  const patches = [
    { file: 'connect/connect.ts', find, replace: `void Promise.reject('stray'); ${find}` },
  ]
  writeFileSync(file, `export default ${JSON.stringify([{ name: 'rejects', patches }])}`)
  const args = '--seeds 3..4 --mutant rejects --mutant-file'.split(' ')
  expect(await simulate(signal, ...args, file)).toMatch(
    /^seed 3: unhandled-rejection: stray\nrejects: caught$/m,
  )
})

test.skipIf(process.platform === 'win32')(
  'Ctrl-C ends a hung worker, and leaves no files',
  async ({ signal }) => {
    const folder = mkdtempSync(join(tmpdir(), 'holdfast-scan-'))
    onTestFinished(() => rmSync(folder, { recursive: true }))
    const [mutantFile, pidFile] = [join(folder, 'mutants.mjs'), join(folder, 'pid')]
    const patch = {
      file: 'connect/connect.ts',
      find: 'return connectWith(ALL_BACKENDS, args, limits)',
      replace: `process.getBuiltinModule('fs').writeFileSync('${pidFile}', String(process.pid)); for (;;) {}`,
    }
    writeFileSync(
      mutantFile,
      `export default ${JSON.stringify([{ name: 'hangs', patches: [patch] }])}`,
    )
    const args = '--minutes 20 --first-seed 1 --workers 1 --mutant hangs --mutant-file'.split(' ')
    const child = spawn(process.execPath, [...SIMULATE_ARGS, ...args, mutantFile], {
      env: { ...process.env, TMPDIR: folder },
      stdio: ['ignore', 'pipe', 'inherit'],
      detached: true,
      signal,
    })
    const output = readText(child.stdout)
    const exited = once(child, 'exit')
    const workerPid = await vi.waitUntil(
      () => existsSync(pidFile) && Number(readFileSync(pidFile, 'utf8')),
      1_200_000,
    )
    process.kill(-child.pid!, 'SIGINT')
    expect(await exited).toEqual([130, null])
    expect(await output).toContain('hangs: interrupted after 0 schedules')
    expect(() => process.kill(workerPid, 0)).toThrow('ESRCH')
    expect(readdirSync(folder).sort()).toEqual(['mutants.mjs', 'pid'])
  },
)
