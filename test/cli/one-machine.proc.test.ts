/** Without a URL, the CLI and the library warn that locks are local to this machine. */
import { resolve } from 'node:path'
import { expect, test } from 'vitest'
import { Host } from '../harness/helpers/host.ts'
import { BIN, CliSandbox } from '../harness/helpers/cli.ts'
import { Terminal, hasTmux } from './helpers/terminal.ts'

const LIBRARY_WARNING = 'locks only cover this machine'
const CLI_WARNING = 'locks are local to this machine'
/** Gives a program a home directory of its own, and so a store. */
const SIMULATE_HOST = resolve('test/recipes/helpers/simulate-host.cjs')

test.skipIf(!hasTmux)('on a terminal (needs tmux)', async () => {
  const sandbox = new CliSandbox()
  const terminal = new Terminal(sandbox, 200)
  terminal.type(
    `unset HOLDFAST_URL; export HOME=${sandbox.dir} HOSTNAME=one NODE_OPTIONS=--require=${SIMULATE_HOST}; holdfast() { ${process.execPath} ${BIN} "$@"; }; clear`,
  )
  await terminal.waitForScreen(/^\$\s*$/)
  for (const [url, count] of [
    ['', 1],
    ['--url file:', 0],
  ] as const) {
    terminal.type(`clear; holdfast show no''thing ${url}; echo "end""ed ${count}"`)
    const screen = await terminal.waitForScreen(new RegExp(`is free\\n(.*\\n)*ended ${count}`))
    expect(screen.split(CLI_WARNING).length - 1).toBe(count)
  }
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
        stderr: expect.stringContaining('omit --url') as string,
      })
    }
  },
)

test('a job of cron prints nothing, because cron would send it by mail; a service and a program say it once', async () => {
  const host = new Host('one')
  const silent = { code: 0, stdout: '', stderr: '' }
  expect(await host.sh('holdfast run job --cron @hourly -- true').ended).toEqual(silent)
  const program = `import { connect } from 'holdfast'
    const locks = connect()
    for (const name of ['a', 'b']) await locks.job(name, { cron: '@hourly' }, () => {}).run()
    await locks.close()`
  expect((await host.runExample(program).ended).stderr.split(LIBRARY_WARNING).length).toBe(2)
  expect(await host.runExample(program, { HOLDFAST_URL: 'file:' }).ended).toMatchObject({
    code: 0,
    stderr: '',
  })
  const service = host.sh("holdfast lead job -- sh -c 'echo leads; sleep 60'")
  await service.waitForStdout('leads')
  service.kill('SIGTERM')
  expect((await service.ended).stderr.split(CLI_WARNING).length).toBe(2)
})

const PRODUCTION = { NODE_ENV: 'production' }
const POD = { KUBERNETES_SERVICE_HOST: '10.0.0.1' }

test.each([PRODUCTION, POD])(
  'with %j, each command of the CLI works, and says it once',
  async (env) => {
    const host = new Host('one')
    for (const command of [
      'run a -- true',
      'run b --cron @daily -- true',
      'acquire c --ttl 1m -q',
      'ls',
    ]) {
      const { code, stderr } = await host.sh(`holdfast ${command}`, env).ended
      expect([code, stderr.split(CLI_WARNING).length - 1], command).toEqual([0, 1])
    }
    const chosen = host.sh('holdfast run a -- true', { ...env, HOLDFAST_URL: 'file:' })
    expect(await chosen.ended).toMatchObject({ code: 0, stderr: '' })
  },
)

test('the CLI passes its durations on with a unit, so short ones cause no warning', async () => {
  const script = `t=$(holdfast acquire a --ttl 1m -q) && holdfast renew a --token "$t" --ttl 900ms
    holdfast acquire b --ttl 900ms -q; holdfast run c --cron @daily --wait 50ms -- true`
  const { stdout, stderr } = await new Host('one').start(['/bin/sh', '-c', script]).ended
  expect(stdout).toContain('is held for at least 900 ms')
  expect(stderr).not.toContain('HOLDFAST_')
})
