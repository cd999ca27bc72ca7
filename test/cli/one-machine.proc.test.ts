/** The CLI locks in local files only if its URL is `file:`. */

import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { COMMANDS } from '../../src/cli/commands/index.ts'
import { BIN, CliSandbox } from '../harness/helpers/cli.ts'
import { Host } from '../harness/helpers/host.ts'
import { Terminal, hasTmux } from './helpers/terminal.ts'

const TOKEN = `1.${'a'.repeat(22)}`
const NO_URL = /neither --url nor HOLDFAST_URL is set; .* write file:/
const SERVER_COMMANDS = [
  'run a -- echo ran',
  'run a --cron @daily -- echo ran',
  'run a -n -E 0 -q -- echo ran',
  'lead a -- echo ran',
  'acquire a --ttl 1m',
  `renew a --ttl 1m --token ${TOKEN}`,
  `release a --token ${TOKEN}`,
  'release a --request',
  'ls',
  'show a',
  'job pause a',
  'job resume a',
  'job trigger a',
  'job remove a',
  'doctor',
  'ui',
]

test.each(SERVER_COMMANDS)('78: without a URL, %s refuses, and says what to set', async (line) => {
  const host = new Host('one')
  const { code, stdout, stderr } = await host.sh(`holdfast ${line}`).ended
  expect({ code, stdout }).toEqual({ code: 78, stdout: '' })
  expect(stderr).toMatch(NO_URL)
  expect(stderr).toContain('set HOLDFAST_URL in the crontab')
  expect(existsSync(join(host.home, '.local'))).toBe(false)
})

test('only schema is missing from the commands that are tested for a refusal', () => {
  const isTested = (name: string): boolean => SERVER_COMMANDS.some((line) => line.startsWith(name))
  expect(Object.keys(COMMANDS).filter((name) => !isTested(name))).toEqual(['schema'])
})

test('78: with --json, the refusal is JSON', async () => {
  const { code, stderr } = await new Host('one').sh('holdfast ls --json').ended
  expect(code).toBe(78)
  expect(JSON.parse(stderr)).toMatchObject({ type: 'error', code: 78 })
})

test.each(['--help', '--version', 'help run', 'job', 'ls -h', 'schema postgres', 'schema mysql'])(
  'holdfast %s needs no URL',
  async (line) => {
    expect(await new Host('one').sh(`holdfast ${line}`).ended).toEqual({
      code: 0,
      stdout: expect.stringMatching(/\w/) as string,
      stderr: '',
    })
  },
)

test.skipIf(!hasTmux)('on a terminal, the refusal does not mention cron (needs tmux)', async () => {
  const terminal = new Terminal(new CliSandbox(), 200)
  terminal.type(`clear; unset HOLDFAST_URL; ${process.execPath} ${BIN} ls; echo "ended $?"`)
  const screen = await terminal.waitForScreen(/ended 78/)
  expect(screen).toMatch(NO_URL)
  expect(screen).not.toContain('crontab')
})

test.each([
  ['--url file:', {}],
  ['', { HOLDFAST_URL: 'file:' }],
])('with file:, a job runs, and prints nothing that cron would mail (%s)', async (flag, env) => {
  const job = new Host('one').sh(`holdfast run job ${flag} --cron @hourly -- echo ran`, env)
  expect(await job.ended).toEqual({ code: 0, stdout: 'ran\n', stderr: '' })
})

test.each([['--url', 'memory:'], []])(
  '78: the CLI rejects memory:, which excludes no other process (%s)',
  async (...url) => {
    const sandbox = new CliSandbox()
    for (const args of [
      ['run', 'job', ...url, '--', 'true'],
      ['ls', ...url],
    ]) {
      const { code, stderr } = await sandbox.start(args, { env: { HOLDFAST_URL: 'memory:' } }).ended
      expect({ code, stderr }).toEqual({
        code: 78,
        stderr: expect.stringContaining('write file:') as string,
      })
    }
  },
)

test('the CLI passes its durations on with a unit, so short ones cause no warning', async () => {
  const script = `t=$(holdfast acquire a --ttl 1m -q) && holdfast renew a --token "$t" --ttl 900ms
    holdfast acquire b --ttl 900ms -q; holdfast run c --cron @daily --wait 50ms -- true`
  const { stdout, stderr } = await new Host('one').start(['/bin/sh', '-c', script], {
    HOLDFAST_URL: 'file:',
  }).ended
  expect(stdout).toContain('is held for at least 900 ms')
  expect(stderr).not.toContain('HOLDFAST_')
})
