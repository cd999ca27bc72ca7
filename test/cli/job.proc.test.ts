/** `holdfast run --every`, `--max-hold` and `holdfast reset`, and jobs in `ls` and `show`. */
import { existsSync } from 'node:fs'
import { describe, expect, test } from 'vitest'
import { connect } from '../../src/index.ts'
import { realRuntime } from '../../src/runtime/runtime.ts'
import { closeAfterTest } from '../helpers/cleanup.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import type { ExitResult } from './helpers/holdfast.ts'
import { BIN, CliSandbox, DAILY, NOON_ZONE, isProcessRunning, until } from './helpers/holdfast.ts'

const DAY_MS = 86_400_000
const TIMESTAMP_PATTERN = String.raw`\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ`
const SILENT_SUCCESS = { code: 0, stdout: '', stderr: '' }
const ENDLESS_SCRIPT = 'touch $DIR/up; while :; do sleep 0.02; done'

const runCli = (sandbox: CliSandbox, command: string, ...args: string[]): Promise<ExitResult> =>
  sandbox.start([command, '--url', sandbox.url, ...args]).ended

/** Calls the daily job `x`, whose command prints `ran`. */
const callJob = (sandbox: CliSandbox, ...options: string[]): Promise<ExitResult> =>
  sandbox.sh('x', 'echo ran', ...DAILY, ...options).ended

/** Omits diagnostic notes, of which a busy machine produces more. */
const parseEvents = (stderr: string): { readonly type: string }[] =>
  stderr
    .trimEnd()
    .split('\n')
    .map((line) => JSON.parse(line) as { readonly type: string })
    .filter(({ type }) => type !== 'note')

describe('--every', () => {
  test('a job runs once per period, and again after the reset that show prints', async () => {
    const sandbox = new CliSandbox()
    const first = sandbox.sh('x', 'echo $HOLDFAST_PERIOD_START $HOLDFAST_PERIOD_END', ...DAILY)
    const { stdout, stderr } = await first.ended
    expect(stderr).toBe('')
    const [start = '', end = ''] = stdout.trim().split(' ')
    expect(new Date(start).toISOString()).toBe(start)
    expect(new Date(start).toLocaleTimeString('en-GB', { timeZone: NOON_ZONE })).toBe('00:00:00')
    expect(Date.parse(end) - Date.parse(start)).toBe(DAY_MS)

    expect(await callJob(sandbox)).toMatchObject(SILENT_SUCCESS)
    const owner = String.raw`\S+ pid ${first.pid} \S+`
    expect(await callJob(sandbox, '-E', '3')).toMatchObject({
      code: 3,
      stderr: expect.stringMatching(
        `^holdfast: "x" is done: ${owner} finished it at ${TIMESTAMP_PATTERN} `,
      ),
    })
    expect(parseEvents((await callJob(sandbox, '--json')).stderr)).toMatchObject([
      { type: 'job.skipped', status: 'done', period: { start, end }, owner: { pid: first.pid } },
    ])

    const status = { name: 'x', kind: 'job', lastSuccess: { period: { start } }, currentRun: null }
    expect(JSON.parse((await runCli(sandbox, 'ls', '--json')).stdout)).toMatchObject([status])
    expect(JSON.parse((await runCli(sandbox, 'show', 'x', '--json')).stdout)).toMatchObject([
      status,
    ])
    expect((await runCli(sandbox, 'ls')).stdout).toMatch(
      new RegExp(
        `^nothing is held\n\nJOB .*\nx +done, due in .* ${TIMESTAMP_PATTERN} .* ${owner}\n$`,
      ),
    )
    // Scripts use `ls -q` to test whether anything is held.
    expect(await runCli(sandbox, 'ls', '-q')).toMatchObject(SILENT_SUCCESS)
    const showOutput = (await runCli(sandbox, 'show', 'x')).stdout
    expect(showOutput).toMatch(
      new RegExp(`^  last success  ${TIMESTAMP_PATTERN} .*\n  done by +${owner}$`, 'm'),
    )
    const resetArgs = /^ +run again +holdfast (.+)$/m.exec(showOutput)![1]!.split(' ')
    expect((await sandbox.start(resetArgs).ended).stdout).toBe(
      'x is reset; the next call runs it\n',
    )
    expect(await sandbox.start(resetArgs).ended).toMatchObject({
      code: 0,
      stdout: 'x has no recorded success; nothing was changed\n',
    })
    expect(await callJob(sandbox)).toMatchObject({ code: 0, stdout: 'ran\n' })
  })

  test.for([
    ['1w', [7 * DAY_MS]],
    ['1mo', [28, 29, 30, 31].map((days) => days * DAY_MS)],
    ['900', [900_000]],
  ] as const)('--every %s has periods of that length', async ([every, lengthsMs]) => {
    const line = 'echo $HOLDFAST_PERIOD_START $HOLDFAST_PERIOD_END'
    const { stdout } = await new CliSandbox().sh('x', line, '--every', every).ended
    const [startAt = 0, endAt = 0] = stdout.trim().split(' ').map(Date.parse)
    expect(lengthsMs).toContain(endAt - startAt)
  })

  test('a nested run without --every does not inherit the period', async () => {
    const sandbox = new CliSandbox()
    const inner = `'${process.execPath}' '${BIN}' run y --url ${sandbox.url} -- env | grep ^HOLDFAST_`
    const { stdout } = await sandbox.sh('x', inner, ...DAILY).ended
    expect(stdout).toContain('HOLDFAST_NAME=y\n')
    expect(stdout).not.toContain('HOLDFAST_PERIOD')
  })

  test('a call skips a run in progress, or waits for it and takes over if it fails', async () => {
    const sandbox = new CliSandbox()
    const holder = await sandbox.startHolder('x', ...DAILY)
    expect(await callJob(sandbox)).toMatchObject(SILENT_SUCCESS)
    expect((await callJob(sandbox, '-v')).stderr).toMatch(
      new RegExp(
        `^holdfast: "x" is running: \\S+ pid ${holder.pid} \\S+ started it at ${TIMESTAMP_PATTERN}`,
      ),
    )
    const first = await sandbox.startWaiter('x', 'echo ran', ...DAILY, '--wait', '1m', '-v')
    const unattended = sandbox.sh('x', 'echo ran', ...DAILY, '--wait', '1m')
    const locks = closeAfterTest(connect(sandbox.url))
    await until(async () => (await locks.inspect('x'))?.waiterCount === 2, 'two waiters')
    // This call starts later, so once it reports its wait, the second has also waited that long.
    const last = sandbox.sh('x', 'echo ran', ...DAILY, '--wait', '1m', '-v')
    await last.waitForStderr(/3rd of 3/)
    holder.kill('SIGTERM')
    expect(await first.ended).toMatchObject({ code: 0, stdout: 'ran\n' })
    expect(await unattended.ended).toMatchObject(SILENT_SUCCESS)
    expect(await last.ended).toMatchObject({ code: 0, stdout: '' })
    expect(last.stderr).toContain('"x" is done')
  })

  test('an overdue run is reported by its own process, by each skip, and by ls and show', async () => {
    const sandbox = new CliSandbox()
    const holder = await sandbox.startHolder('x', '--every', '1')
    await holder.waitForStderr(/"x" is overdue: this process .* use --max-hold\n/)
    const locks = closeAfterTest(connect(sandbox.url))
    await until(
      async () => (await locks.inspectJob('x'))?.currentRun?.isOverdue === true,
      'overdue',
    )
    const overdue = `"x" is overdue: \\S+ pid ${holder.pid} `
    const release = `holdfast release x --request --url ${sandbox.url}\n`
    const skip = await sandbox.sh('x', 'echo ran', '--every', '1', '-q', '-E', '0').ended
    expect(skip).toMatchObject({ code: 75, stdout: '' })
    expect(skip.stderr).toMatch(new RegExp(`^holdfast: ${overdue}[^]*${release}$`))
    expect(skip.stderr.match(/is overdue/g)).toHaveLength(1)
    expect((await runCli(sandbox, 'ls')).stdout).toMatch(
      new RegExp(`${overdue}.*${release}\nJOB .*\nx +overdue, running for .* none recorded\n$`),
    )
    expect((await runCli(sandbox, 'show', 'x')).stdout).toMatch(/^ +state +overdue, running for /m)
    expect(JSON.parse((await runCli(sandbox, 'ls', '--json')).stdout)).toMatchObject([
      { kind: 'lock' },
      { kind: 'job', lastSuccess: null, currentRun: { isOverdue: true } },
    ])
  })

  test('a success in the future exits with 78, and names the command that resets it', async () => {
    const sandbox = new CliSandbox()
    const runtime = { ...realRuntime, wallMs: () => Date.now() + 3 * DAY_MS }
    const locks = closeAfterTest(connect(sandbox.url, { runtime }))
    await locks.job('x', { every: '1d' }, () => {}).run()
    const { code, stdout, stderr } = await callJob(sandbox)
    expect({ code, stdout }).toEqual({ code: 78, stdout: '' })
    await sandbox.start(/in the future.*: holdfast (.+)\n$/.exec(stderr)![1]!.split(' ')).ended
    expect(await callJob(sandbox)).toMatchObject({ code: 0, stdout: 'ran\n' })
  })

  test('a run whose lock was force-released is not recorded', async () => {
    const sandbox = new CliSandbox()
    const line = `'${process.execPath}' '${BIN}' release x --url ${sandbox.url} --force --fencing-token $HOLDFAST_FENCING_TOKEN`
    expect((await sandbox.sh('x', line, ...DAILY).ended).code).toBe(79)
    expect((await callJob(sandbox)).stdout).toBe('ran\n')
  })

  test('a success that the server does not confirm exits with 0, and is reported', async () => {
    const server = closeAfterTest(await RedisServer.start())
    const proxy = closeAfterTest(await TcpProxy.start(server.port))
    const sandbox = new CliSandbox(`redis://127.0.0.1:${proxy.port}`)
    const holder = await sandbox.startHolder('x', ...DAILY)
    const recording = proxy.stall(/jobSuccess/, 'up')
    sandbox.finishHolder()
    await recording
    holder.kill('SIGTERM')
    expect(await holder.ended).toMatchObject({
      code: 0,
      stderr: expect.stringContaining('It may run again in this period'),
    })
  })
})

describe('--max-hold', () => {
  test('a command that exits with 0 when it is terminated has not succeeded', async () => {
    const sandbox = new CliSandbox()
    const line = `trap "exit 0" TERM; ${ENDLESS_SCRIPT}`
    const { code, stderr } = await sandbox.sh('x', line, ...DAILY, '--max-hold', '1', '--json')
      .ended
    expect(code).toBe(79)
    // The shell may report the termination of `sleep` on the same stream.
    expect(parseEvents(stderr.replaceAll(/^[^{].*\n/gm, '')).slice(1)).toMatchObject([
      { type: 'lock.max_hold' },
      { type: 'job.failed' },
      { message: '"x" was held for its --max-hold of 1.0 s; the command was terminated' },
    ])
    expect((await callJob(sandbox)).stdout).toBe('ran\n')
  })

  test('a command that ignores the signal is killed before the next holder starts', async () => {
    const sandbox = new CliSandbox()
    const line = `trap "touch $DIR/signalled" TERM; echo $$ > $DIR/pid; ${ENDLESS_SCRIPT}`
    const holder = sandbox.sh('x', line, '--max-hold', '1', '--ttl', '8')
    await sandbox.waitForFile('up')
    const next = sandbox.sh('x', 'kill -0 $(cat $DIR/pid) 2> /dev/null && echo overlap; true', '-q')
    expect(await next.ended).toMatchObject(SILENT_SUCCESS)
    expect(existsSync(sandbox.path('signalled'))).toBe(true)
    expect((await holder.ended).code).toBe(79)
  })

  test('the watchdog enforces it while holdfast is stopped', async () => {
    const sandbox = new CliSandbox()
    const holder = await sandbox.startHolder('x', '--max-hold', '1.5')
    holder.kill('SIGSTOP')
    await until(() => !isProcessRunning(Number(sandbox.read('pid'))), 'the end of the command')
    holder.kill('SIGCONT')
    expect(await holder.ended).toMatchObject({
      code: 79,
      stderr: expect.stringContaining('--max-hold of 1.5 s; the command was terminated'),
    })
  })
})
