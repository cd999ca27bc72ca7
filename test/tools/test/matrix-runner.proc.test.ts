/** The scheduling and the records of the matrix, in a small repository with rows that do nothing. */

import { execFileSync, spawn, spawnSync } from 'node:child_process'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import {
  appendFileSync,
  chmodSync,
  cpSync,
  existsSync,
  globSync,
  mkdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { dirname, join } from 'node:path'
import { beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import {
  hashSources,
  type Outcome,
  readAttempts,
  reserveMachine,
  RESULTS_FILE,
  type RunOptions,
  runRows,
  summarize,
} from '../../../tools/test/matrix-runner.ts'
import { createTempDirectory } from '../../harness/helpers/workers.ts'

const RUNNER = new URL('../../../tools/test/matrix-runner.ts', import.meta.url).href
const ROWS = ['a', 'b', 'c']
const FAILED: Outcome = { result: 'failed', failures: ['FAILED a test: two holders'] }

let root: string
beforeEach(() => {
  root = createTempDirectory()
  for (const folder of ['src', 'tools']) mkdirSync(join(root, folder))
  writeFileSync(join(root, 'src/index.ts'), '')
  git('init')
})

function git(...args: string[]): string {
  const settings = ['user.name=test', 'user.email=test@example.com', 'commit.gpgsign=false']
  const flags = settings.flatMap((setting) => ['-c', setting])
  return execFileSync('git', [...flags, ...args], { cwd: root, encoding: 'utf8', stdio: 'pipe' })
}

/** Returns the rows that ran. A row passes unless it has another outcome. */
async function run(outcomes: Record<string, Outcome> = {}, options: Partial<RunOptions> = {}) {
  const ran: string[] = []
  const runRow = async (row: string): Promise<Outcome> => {
    ran.push(row)
    await new Promise(setImmediate)
    expect(ran.at(-1), 'no other row may start meanwhile').toBe(row)
    return outcomes[row] ?? { result: 'passed' }
  }
  await runRows(ROWS, { root, tree: hashSources(root), runRow, ...options })
  return ran
}

const getSummary = () => summarize(ROWS, { root, tree: hashSources(root) })
const changeSources = (): void => writeFileSync(join(root, 'src/new.ts'), '')

test('a failed row runs once, and its rerun keeps the seed and shows the failure', async () => {
  expect(await run({ b: FAILED }, { seed: 7 })).toEqual(ROWS)
  expect(getSummary().hasPassed).toBe(false)
  expect(await run()).toEqual(['b'])
  expect(readAttempts(root).at(-1)).toMatchObject({ row: 'b', result: 'passed', seed: 7 })
  expect(getSummary()).toEqual({
    hasPassed: true,
    text: expect.stringMatching(/HOLDFAST_SEED=7 .*two holders.*1 of them only after a failure/s),
  })
})

test('a later failure overrides a pass', async () => {
  await run()
  expect(await run({ a: FAILED }, { isRepeating: true })).toEqual(ROWS)
  expect(getSummary().hasPassed).toBe(false)
  expect(await run()).toEqual(['a'])
})

test('a repeated conformance case is shown although its row has passed', async () => {
  await run({ a: { result: 'passed', retries: ['RETRIED a case'] } })
  expect(getSummary().text).toContain('RETRIED a case')
})

test('the next run resumes, even after a commit, until src/ changes', async () => {
  await run({ c: { result: 'incomplete' } })
  expect(getSummary().hasPassed).toBe(false)
  writeFileSync(join(root, 'README.md'), '')
  git('add', '--all')
  git('commit', '--message=docs')
  expect(readAttempts(root)[0]?.tree).toBe(git('rev-parse', 'HEAD:src').trim())
  expect(await run()).toEqual(['c'])
  changeSources()
  expect(getSummary().text).toContain('0 of 3 rows passed')
  expect(await run()).toEqual(ROWS)
})

test('a row during which src/ changes passes on neither tree, and ends the run', async () => {
  const runRow = async (): Promise<Outcome> => (changeSources(), { result: 'passed' })
  await expect(run({}, { runRow })).rejects.toThrow('src/ changed while "a" ran')
  expect(readAttempts(root)).toMatchObject([{ row: 'a', result: 'interrupted' }])
})

test('a second run waits for the first one, and resumes it after a crash', async () => {
  // `freePort` would keep the UDP port for itself.
  const probe = createSocket('udp4')
  await once(probe.bind(0, '127.0.0.1'), 'listening')
  const { port } = probe.address()
  await once(probe.close(), 'close')
  const program = `
    import { hashSources, reserveMachine, runRows } from '${RUNNER}'
    await reserveMachine(${port}, () => {})
    const hang = () => new Promise(() => (console.log('hangs'), process.stdin.resume()))
    const runRow = async (row) => (row === 'a' ? { result: 'passed' } : hang())
    await runRows(['a', 'b', 'c'], { root: '.', tree: hashSources('.'), runRow })`
  const first = spawn(process.execPath, ['--input-type=module', '-e', program], {
    cwd: root,
    stdio: ['pipe', 'pipe', 'inherit'],
  })
  onTestFinished(() => void first.kill('SIGKILL'))
  await once(first.stdout, 'data')
  onTestFinished(await reserveMachine(port, () => void first.kill('SIGKILL')))
  expect(first.killed).toBe(true)
  expect(await run()).toEqual(['b', 'c'])
  expect(getSummary().text).toMatch(/^passed +b\n.* interrupted: /m)
})

test.for(['{"row":"a","resu', 'null', '{"row":"a","result":"failed"}'])(
  'the damaged line %s is named, and never skipped',
  async (line) => {
    await run()
    appendFileSync(join(root, RESULTS_FILE), `${line}\n`)
    await expect(run()).rejects.toThrow(`Line 4 of ${RESULTS_FILE} is damaged`)
  },
)

describe('the command, with empty test files and without installations', () => {
  function write(file: string, text: string): void {
    mkdirSync(dirname(join(root, file)), { recursive: true })
    writeFileSync(join(root, file), text)
  }
  function runCommand(args: string[], env: object = {}) {
    const options = {
      cwd: root,
      env: { ...process.env, ...env },
      encoding: 'utf8',
      timeout: 240_000,
    } as const
    return spawnSync(process.execPath, ['tools/test/matrix.mjs', ...args], options)
  }

  beforeEach(() => {
    for (const file of globSync('test/**/*.test.ts')) write(file, '')
    for (const file of [
      'tools/test/matrix-runner.ts',
      'tools/test/debian.mjs',
      'test/harness/processes',
    ])
      cpSync(file, join(root, file), { recursive: true })
    // A real matrix may be running on this machine.
    const matrix = readFileSync('tools/test/matrix.mjs', 'utf8')
    write('tools/test/matrix.mjs', matrix.replace(/(?<=MACHINE_LOCK_PORT = )\d+/, '0'))
    const reexport = (name: string) => `export * from '${new URL(`../${name}`, RUNNER).href}'`
    write('tools/packages.mjs', `${reexport('packages.mjs')}; export function installPackages() {}`)
    write(
      'tools/servers.mjs',
      `${reexport('servers.mjs')}
      export const installCurrentServers = () => {}, describeServers = () => []`,
    )
    write('tools/test/main.mjs', 'console.log("backend:", process.env.HOLDFAST_BACKEND)')
    write('package.json', '{ "type": "module" }')
    write('bin/npm', '#!/bin/sh\necho "$PWD" > "$0.cwd"')
    chmodSync(join(root, 'bin/npm'), 0o755)
    vi.stubEnv('PATH', `${root}/bin:${process.env['PATH']}`)
    return () => vi.unstubAllEnvs()
  })

  test('every path of every row matches a test, and a moved test stops the matrix', () => {
    expect(runCommand(['--list'])).toMatchObject({ status: 0, stderr: '' })
    rmSync(join(root, 'test/jobs'), { recursive: true })
    expect(runCommand(['upgrade']).stderr).toContain('No test matches test/jobs/signals')
    expect(readAttempts(root)).toEqual([])
  })

  test('a whole name selects only its row, as each job of the workflow expects', () => {
    const { stdout } = runCommand(['--status', 'faults: a client of redis'])
    expect(stdout).toContain('0 of 1 rows passed')
  })

  test('a mistyped row or seed runs nothing', () => {
    expect(runCommand(['upgrade', 'instaled']).status).toBe(64)
    expect(runCommand(['upgrade'], { HOLDFAST_SEED: '7x' }).status).toBe(64)
  })

  test('a variable that is left in the shell does not narrow a row', () => {
    const { stdout, status } = runCommand(['driver', 'kubernetes'], { HOLDFAST_BACKEND: 'etcd' })
    expect(status).toBe(0)
    expect(stdout.match(/^backend: .*/gm)).toEqual(['backend: undefined', 'backend: kubernetes'])
  })

  test('a row is incomplete if its tests were skipped for lack of a program', () => {
    write('bin/wine', '#!/bin/sh\nexit 1')
    chmodSync(join(root, 'bin/wine'), 0o755)
    expect(runCommand(['loaders']).stdout).toMatch(/^incomplete +loaders.*wine --version/ms)
  })

  test.for(['SIGINT', 'SIGKILL'] as const)(
    'after %s, the processes and the packages of the row are removed',
    async (signal) => {
      const server = 'console.log("server"); setTimeout(() => {}, 120_000)'
      write(
        'tools/test/main.mjs',
        `import { spawn } from 'node:child_process'
        spawn(process.execPath, ['-e', '${server}'], { stdio: ['ignore', 2, 2] })`,
      )
      const matrix = spawn(process.execPath, ['tools/test/matrix.mjs', 'driver'], { cwd: root })
      onTestFinished(() => void matrix.kill('SIGKILL'))
      expect(String(await once(matrix.stderr, 'data'))).toContain('server')
      matrix.kill(signal)
      // Each process of the row holds this pipe open.
      await expect.poll(() => matrix.stderr.readableEnded).toBe(true)
      const folder = readFileSync(join(root, 'bin/npm.cwd'), 'utf8').trim()
      await expect.poll(() => existsSync(folder)).toBe(false)
      expect(readAttempts(root)).toMatchObject([{ result: 'interrupted' }])
    },
  )
})
