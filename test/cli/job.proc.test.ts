/** `holdfast run --cron`, `--max-hold` and `holdfast job`, and jobs in `ls` and `show`. */

import { existsSync, writeFileSync } from 'node:fs'
import { describe, expect, test } from 'vitest'
import { connect } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import {
  BIN,
  CliSandbox,
  DAILY,
  type ExitResult,
  isProcessRunning,
  NOON_ZONE,
  until,
} from '../harness/helpers/cli.ts'
import { TcpProxy } from '../harness/proxies/tcp-proxy.ts'
import { RedisServer } from '../harness/servers/redis.ts'

const DAY_MS = 86_400_000
const TIMESTAMP_PATTERN = String.raw`\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ`
const SILENT_SUCCESS = { code: 0, stdout: '', stderr: '' }
const DAILY_OPTIONS = { cron: '@daily', timeZone: NOON_ZONE }
const EVERY_SECOND = ['--cron', '* * * * * *']
const ENDLESS_SCRIPT = 'touch $DIR/up; while :; do sleep 0.02; done'

const runCli = (sandbox: CliSandbox, command: string, ...args: string[]): Promise<ExitResult> =>
  sandbox.start([...command.split(' '), '--url', sandbox.url, ...args]).ended

/** Calls the daily job `x`, whose command prints `ran`. */
const callJob = (sandbox: CliSandbox, ...options: string[]): Promise<ExitResult> =>
  sandbox.sh('x', 'echo ran', ...DAILY, ...options).ended

/** Lets the daily job `x` succeed at another time. A `file:` store has only its clients' clock. */
async function succeedAt(sandbox: CliSandbox, offsetMs: number): Promise<void> {
  const node = ['--import', new URL('shift-clock.mjs', import.meta.url).href]
  const args = ['run', 'x', '--url', sandbox.url, ...DAILY, '--', 'true']
  const env = { CLOCK_OFFSET_MS: String(offsetMs) }
  expect(await sandbox.start(args, { node, env }).ended).toMatchObject(SILENT_SUCCESS)
}

/** Omits diagnostic notes, of which a busy machine produces more. */
const parseEvents = (stderr: string): { readonly type: string }[] =>
  stderr
    .trimEnd()
    .split('\n')
    .map((line) => JSON.parse(line) as { readonly type: string })
    .filter(({ type }) => type !== 'note')

describe('--cron', () => {
  test('an interval runs once, is shown without a time zone, and refuses one', async () => {
    const sandbox = new CliSandbox()
    const call = (...flags: string[]) =>
      sandbox.sh('x', 'echo $HOLDFAST_SCHEDULED_AT', '--cron', '@every 365d', ...flags).ended
    expect(Date.parse((await call()).stdout.trim()) % (365 * DAY_MS)).toBe(0)
    expect(await call()).toMatchObject(SILENT_SUCCESS)
    expect((await runCli(sandbox, 'show', 'x')).stdout).toMatch(/schedule +@every 365d\n/)
    expect(await call('--time-zone', 'UTC')).toMatchObject({
      code: 64,
      stderr: expect.stringContaining("--time-zone does not apply to '@every 365d'"),
    })
  })

  test('a job runs once per occurrence, and again after the trigger that show prints', async () => {
    const sandbox = new CliSandbox()
    const first = sandbox.sh('x', 'echo $HOLDFAST_SCHEDULED_AT $HOLDFAST_ATTEMPT', ...DAILY)
    const { stdout, stderr } = await first.ended
    expect(stderr).toBe('')
    const [scheduledAt = '', attempt] = stdout.trim().split(' ')
    const occurrence = new Date(scheduledAt)
    const dueAt = new Date(occurrence.getTime() + DAY_MS).toISOString()
    expect([occurrence.toISOString(), attempt]).toEqual([scheduledAt, '1'])
    expect(occurrence.toLocaleTimeString('en-GB', { timeZone: NOON_ZONE })).toBe('00:00:00')

    expect(await callJob(sandbox)).toMatchObject(SILENT_SUCCESS)
    const owner = String.raw`\S+ pid ${first.pid} \S+`
    expect(await callJob(sandbox, '-E', '3')).toMatchObject({
      code: 3,
      stderr: expect.stringMatching(
        `^holdfast: "x" is done: ${owner} finished it at ${TIMESTAMP_PATTERN} `,
      ),
    })
    expect(parseEvents((await callJob(sandbox, '--json')).stderr)).toMatchObject([
      { type: 'job.skipped', status: 'done', scheduledAt, dueAt, owner: { pid: first.pid } },
    ])

    const status = {
      name: 'x',
      kind: 'job',
      schedule: `@daily (${NOON_ZONE})`,
      nextAt: dueAt,
      dueAt,
      isFailing: false,
      isMissed: false,
      lastSuccess: { scheduledAt, attempt: 1 },
      lastFailure: null,
      currentRun: null,
    }
    expect(JSON.parse((await runCli(sandbox, 'ls', '--json')).stdout)).toMatchObject([status])
    expect(JSON.parse((await runCli(sandbox, 'show', 'x', '--json')).stdout)).toMatchObject([
      status,
    ])
    expect((await runCli(sandbox, 'ls')).stdout).toMatch(
      /^nothing is held\n\nJOB .*\nx +idle +@daily \(Etc\S+\) +in \d+h \d+m +\S+ ago +none\n$/,
    )
    // Scripts use `ls -q` to test whether anything is held.
    expect(await runCli(sandbox, 'ls', '-q')).toMatchObject(SILENT_SUCCESS)
    const showOutput = (await runCli(sandbox, 'show', 'x')).stdout
    expect(showOutput).toMatch(
      new RegExp(`^  last success  ${TIMESTAMP_PATTERN} .*\n.*\n +started .* by ${owner}$`, 'm'),
    )
    expect(showOutput).toContain(`  schedule      @daily (${NOON_ZONE})\n`)
    expect(showOutput).toContain(`  next          at ${dueAt.replace('.000', '')} (in `)
    const triggerArgs = /^ +run now +holdfast (.+)$/m.exec(showOutput)![1]!.split(' ')
    expect(await sandbox.start([...triggerArgs, '--wait', '0.1']).ended).toMatchObject({
      code: 0,
      stdout:
        'x is triggered, but has not started. It stays pending until a replica or holdfast run --cron serves it\n',
    })
    expect((await runCli(sandbox, 'ls')).stdout).toMatch(/^x +idle .* triggered, not started yet /m)
    const triggered = sandbox.sh(
      'x',
      'echo $HOLDFAST_SCHEDULED_AT $HOLDFAST_TRIGGERED; exit 3',
      ...DAILY,
    )
    expect(await triggered.ended).toMatchObject({
      code: 3,
      stdout: `${scheduledAt} 1\n`,
      stderr: 'holdfast: the triggered run of "x" has failed (exit code 3)\n',
    })
    expect(await callJob(sandbox)).toMatchObject(SILENT_SUCCESS)
  })

  test('a paused job is skipped, until the resume that the pause prints', async () => {
    const sandbox = new CliSandbox()
    await sandbox.sh('x', 'exit 1', ...DAILY).ended
    const { stdout } = await runCli(sandbox, 'job pause', 'x', '--reason', 'provider\u001b outage')
    expect(await callJob(sandbox)).toMatchObject(SILENT_SUCCESS)
    const pause = String.raw`at ${TIMESTAMP_PATTERN} .* by \S+ pid \d+ \S+: provider[^\u001b]* outage`
    expect(await callJob(sandbox, '-E', '3')).toMatchObject({
      code: 3,
      stderr: expect.stringMatching(`^holdfast: "x" was paused ${pause}. To resume it: `),
    })
    expect((await runCli(sandbox, 'ls')).stdout).toMatch(
      /^x +FAILING, paused +@daily \S+ +paused /m,
    )
    expect((await runCli(sandbox, 'show', 'x')).stdout).toMatch(
      new RegExp(`^ +paused +${pause}$`, 'm'),
    )
    const resumeArgs = /^x is paused. To resume it: holdfast (.+)$/m.exec(stdout)![1]!.split(' ')
    expect((await sandbox.start(resumeArgs).ended).stdout).toMatch(/^x is resumed; next: at \d{4}-/)
    expect(JSON.parse((await sandbox.start([...resumeArgs, '--json']).ended).stdout)).toMatchObject(
      {
        name: 'x',
        wasPaused: false,
        pause: null,
      },
    )
    expect(await callJob(sandbox)).toMatchObject({ code: 0, stdout: 'ran\n' })
  })

  test.for([
    [['job', 'pause', 'invoice'], 'there is no job "invoice"; did you mean invoices?'],
    [['job', 'pase', 'invoices'], "unknown command 'job pase'; did you mean pause?"],
    [['job', 'invoices'], 'write holdfast job pause|resume|trigger|remove NAME'],
    [['job', 'pause'], 'NAME is missing; write holdfast job pause NAME'],
    [['pause', 'invoices'], 'did you mean job pause?'],
  ] as const)('holdfast %j exits with 64', async ([args, message]) => {
    const sandbox = new CliSandbox()
    await sandbox.sh('invoices', 'true', ...DAILY).ended
    expect(await sandbox.start([...args, '--url', sandbox.url]).ended).toMatchObject({
      code: 64,
      stderr: expect.stringContaining(message),
    })
  })

  test.for([
    ['@weekly', /^Sun, .* 00:00:00/],
    ['0 0 1 * *', /^\w+, 01 .* 00:00:00/],
    ['*/15 * * * *', /:(00|15|30|45):00 /],
  ] as const)('%s is read in UTC, whatever the zone of the host', async ([cron, pattern]) => {
    const sandbox = new CliSandbox()
    const command = ['--', 'printenv', 'HOLDFAST_SCHEDULED_AT']
    const args = ['run', 'x', '--url', sandbox.url, '--cron', cron, ...command]
    const { stdout } = await sandbox.start(args, { env: { TZ: 'Asia/Tokyo' } }).ended
    expect(new Date(stdout.trim()).toUTCString()).toMatch(pattern)
  })

  test('a nested run without --cron inherits neither the occurrence nor the attempt', async () => {
    const sandbox = new CliSandbox()
    const inner = `'${process.execPath}' '${BIN}' run y --url ${sandbox.url} -- env | grep ^HOLDFAST_`
    const { stdout } = await sandbox.sh('x', inner, ...DAILY).ended
    expect(stdout).toContain('HOLDFAST_NAME=y\n')
    expect(stdout).not.toMatch(/HOLDFAST_(SCHEDULED_AT|ATTEMPT)/)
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
    await until(async () => (await locks.admin.inspect('x'))?.waiterCount === 2, 'two waiters')
    // This call starts later, so once it reports its wait, the second has also waited that long.
    const last = sandbox.sh('x', 'echo ran', ...DAILY, '--wait', '1m', '-v')
    await last.waitForStderr(/3rd of 3/)
    holder.kill('SIGTERM')
    expect(await first.ended).toMatchObject({ code: 0, stdout: 'ran\n' })
    expect(await unattended.ended).toMatchObject(SILENT_SUCCESS)
    expect(await last.ended).toMatchObject({ code: 0, stdout: '' })
    expect(last.stderr).toContain('"x" is done')
  })

  test('a run within its --max-hold does not report itself as overdue', async () => {
    const sandbox = new CliSandbox()
    const run = await sandbox.sh('x', 'sleep 2', ...EVERY_SECOND, '--max-hold', '10m').ended
    expect(run.code).toBe(0)
    expect(run.stderr).not.toContain('overdue')
  })

  test('an overdue run is reported by its own process, by each skip, and by ls and show', async () => {
    const sandbox = new CliSandbox()
    const holder = await sandbox.startHolder('x', ...EVERY_SECOND)
    await holder.waitForStderr(/"x" is overdue: this process .* use --max-hold\n/)
    const locks = closeAfterTest(connect(sandbox.url))
    await until(
      async () => (await locks.admin.inspectJob('x'))?.currentRun?.isOverdue === true,
      'overdue',
    )
    const overdue = `"x" is overdue: \\S+ pid ${holder.pid} `
    const release = `holdfast release x --request --url ${sandbox.url}\n`
    const skip = await sandbox.sh('x', 'echo ran', ...EVERY_SECOND, '-q', '-E', '0').ended
    expect(skip).toMatchObject({ code: 75, stdout: '' })
    expect(skip.stderr).toMatch(new RegExp(`^holdfast: ${overdue}[^]*${release}$`))
    expect(skip.stderr.match(/is overdue/g)).toHaveLength(1)
    const steps = `${release}[^]*may continue to write[^]* --force --fencing-token \\d+ .*\n`
    expect((await runCli(sandbox, 'show', 'x')).stdout).toMatch(new RegExp(steps))
    expect((await runCli(sandbox, 'ls')).stdout).toMatch(
      new RegExp(`${overdue}[^]*${steps}\nJOB .*\nx +OVERDUE, running for .* none +none\n$`),
    )
    expect((await runCli(sandbox, 'show', 'x')).stdout).toMatch(/^ +status +OVERDUE, running for /m)
    expect(JSON.parse((await runCli(sandbox, 'ls', '--json')).stdout)).toMatchObject([
      { kind: 'lock', status: 'overdue' },
      { kind: 'job', status: 'overdue', lastSuccess: null, currentRun: { isOverdue: true } },
    ])
  })

  test('a removal during a run does not affect the run', async () => {
    const sandbox = new CliSandbox()
    const holder = await sandbox.startHolder('x', ...DAILY)
    expect((await runCli(sandbox, 'job remove', 'x')).stdout).toBe('x is removed\n')
    // Only its lock is left.
    expect((await runCli(sandbox, 'ls')).stdout).toMatch(/^NAME .*\nx .*\n$/)
    expect((await runCli(sandbox, 'show', 'x')).stdout).toMatch(/^ +status +running for /m)
    sandbox.finishHolder()
    await holder.ended
    expect(await callJob(sandbox)).toMatchObject(SILENT_SUCCESS)
  })

  test('a success that a wrong clock has recorded for the future does not stop the job', async () => {
    const sandbox = new CliSandbox()
    await succeedAt(sandbox, 3 * DAY_MS)
    expect(await callJob(sandbox)).toMatchObject({ code: 0, stdout: 'ran\n' })
  })

  test('a run whose lock was force-released is a failure', async () => {
    const sandbox = new CliSandbox()
    const line = `'${process.execPath}' '${BIN}' release x --url ${sandbox.url} --force --fencing-token $HOLDFAST_FENCING_TOKEN`
    expect((await sandbox.sh('x', line, ...DAILY).ended).code).toBe(79)
    expect(await sandbox.readFailure('x')).toBe('Command LEASE_LOST')
    expect((await callJob(sandbox)).stdout).toBe('ran\n')
  })

  test('a success that the server does not confirm exits with 0, and is reported', async () => {
    const server = closeAfterTest(await RedisServer.start())
    const proxy = closeAfterTest(await TcpProxy.start(server.port))
    const sandbox = new CliSandbox(`redis://127.0.0.1:${proxy.port}`)
    const holder = await sandbox.startHolder('x', ...DAILY)
    const recording = proxy.stall(/jobRecord.*succeeded/, 'up')
    sandbox.finishHolder()
    await recording
    holder.kill('SIGTERM')
    expect(await holder.ended).toMatchObject({
      code: 0,
      stderr: expect.stringContaining('It may run again for this occurrence'),
    })
  })
})

describe('failures', () => {
  test('a job that has only failed is listed first, until a retry succeeds', async () => {
    const sandbox = new CliSandbox()
    await closeAfterTest(connect(sandbox.url))
      .job('healthy', DAILY_OPTIONS, () => {})
      .run()
    const failed = sandbox.sh('x', 'exit 3', ...DAILY, '--json')
    expect(parseEvents((await failed.ended).stderr)).toContainEqual(
      expect.objectContaining({ type: 'job.failed', attempt: 1, code: 3 }),
    )
    expect((await runCli(sandbox, 'ls')).stdout).toMatch(
      /^x +FAILING .* none +\S+ ago: Command EXIT_3\nhealthy +idle /m,
    )
    const { stdout } = await runCli(sandbox, 'show', 'x')
    expect(stdout).toMatch(/^ +status +FAILING\n[^]*^ +due since /m)
    expect(stdout).not.toContain('leader')
    expect(stdout).toMatch(new RegExp(`attempt 1 for .*\n.* pid ${failed.pid} .*\n +cause `))
    const lastFailure = { attempt: 1, error: { name: 'Command', code: 'EXIT_3' } }
    expect(JSON.parse((await runCli(sandbox, 'show', 'x', '--json')).stdout)).toMatchObject([
      { status: 'failing', isFailing: true, lastSuccess: null, lastFailure },
    ])
    const retry = await sandbox.sh('x', 'echo $HOLDFAST_ATTEMPT', ...DAILY).ended
    expect(retry).toMatchObject({ code: 0, stdout: '2\n', stderr: '' })
    expect((await runCli(sandbox, 'ls', 'x')).stdout).toMatch(/^x +idle .*: Command EXIT_3$/m)
  })

  test('a job without an attempt at an occurrence is listed as missed', async () => {
    const sandbox = new CliSandbox()
    await succeedAt(sandbox, -2 * DAY_MS)
    expect((await runCli(sandbox, 'ls')).stdout).toMatch(/^x +MISSED +@daily /m)
    expect((await runCli(sandbox, 'show', 'x')).stdout).toMatch(
      /^ +status +MISSED\n[^]*due since /m,
    )
    expect(JSON.parse((await runCli(sandbox, 'ls', '--json')).stdout)).toMatchObject([
      { status: 'missed', isMissed: true, isFailing: false },
    ])
  })

  test('a command that is killed records the signal', async () => {
    const sandbox = new CliSandbox()
    await sandbox.sh('x', 'kill -KILL $$', ...DAILY).ended
    expect(await sandbox.readFailure('x')).toBe('Command SIGKILL')
  })

  test('a signal between the start of the attempt and that of the command is recorded', async () => {
    const sandbox = new CliSandbox()
    const preload = `import { subscribe } from 'node:diagnostics_channel'; subscribe('holdfast:job', ({ type }) => type === 'started' && process.emit('SIGTERM', 'SIGTERM'))`
    const node = ['--import', `data:text/javascript,${preload}`]
    const args = ['run', 'x', '--url', sandbox.url, ...DAILY, '--', 'echo', 'ran']
    const result = await sandbox.start(args, { node }).ended
    expect(result).toMatchObject({ signal: 'SIGTERM', stdout: '' })
    expect(await sandbox.readFailure('x')).toBe('Command SIGTERM')
  })

  test('a watchdog that cannot start is a failure, and not a crash', async () => {
    const sandbox = new CliSandbox()
    const node = ['--import', new URL('break-watchdog.mjs', import.meta.url).href]
    const args = ['run', 'x', '--url', sandbox.url, ...DAILY, '--', 'echo', 'ran']
    expect(await sandbox.start(args, { node }).ended).toMatchObject({ code: 70, stdout: '' })
    expect(await sandbox.readFailure('x')).toBe('Command SUPERVISOR_FAILED')
  })

  test('a lease that expires while holdfast is stopped is a failure, and not a crash', async () => {
    const server = closeAfterTest(await RedisServer.start())
    const sandbox = new CliSandbox(`redis://127.0.0.1:${server.port}`)
    const holder = await sandbox.startHolder('x', ...DAILY, '--ttl', '2')
    holder.kill('SIGSTOP')
    const locks = closeAfterTest(connect(sandbox.url))
    await until(async () => !(await locks.admin.inspect('x')), 'the expiry of the lease')
    holder.kill('SIGCONT')
    expect((await holder.ended).code).toBe(79)
    expect(await sandbox.readFailure('x')).toBe('Command LEASE_LOST')
  })

  test('a command that ends while the server restarts without its data has succeeded', async () => {
    const server = closeAfterTest(await RedisServer.start())
    const sandbox = new CliSandbox(`redis://127.0.0.1:${server.port}`)
    const script = 'touch $DIR/up; until [ -e $DIR/end ]; do sleep 0.02; done'
    const options = ['--url', sandbox.url, ...DAILY, '--ttl', '5m']
    const env = { NODE_DEBUG: 'holdfast' }
    const job = sandbox.start(['run', 'x', ...options, '--', 'sh', '-c', script], { env })
    await sandbox.waitForFile('up')
    await server.kill()
    writeFileSync(sandbox.path('end'), '')
    await job.waitForStderr(/the outcome of job "x"/)
    await server.start()
    expect(await job.ended).toMatchObject({
      code: 0,
      stderr: expect.stringContaining('"x" has succeeded, and its lease was then found to be lost'),
    })
    expect((await callJob(sandbox)).stdout).toBe('')
  })

  test('the next call reports an occurrence that had no run', async () => {
    const sandbox = new CliSandbox()
    await succeedAt(sandbox, -2 * DAY_MS)
    const { code, stdout, stderr } = await callJob(sandbox, '--json')
    expect([code, stdout]).toEqual([0, 'ran\n'])
    expect(parseEvents(stderr)[0]).toMatchObject({ type: 'job.missed', name: 'x' })
  })

  test('the next call reports a holdfast process that was killed', async () => {
    const sandbox = new CliSandbox()
    const holder = await sandbox.startHolder('x', ...DAILY)
    holder.kill('SIGKILL')
    const { stdout, stderr } = await callJob(sandbox, '--wait', '1m', '--json')
    expect(stdout).toBe('ran\n')
    expect(parseEvents(stderr)).toContainEqual(expect.objectContaining({ type: 'job.crashed' }))
    expect(await sandbox.readFailure('x')).toBe('its process crashed, stalled or lost the server')
  })

  test('ls and show print no secret of a failure, and a stored message without escapes', async () => {
    const sandbox = new CliSandbox()
    const locks = closeAfterTest(connect(sandbox.url))
    const fail = (name: string, message: string, storeErrorMessage: boolean): Promise<void> => {
      const error = Object.assign(new Error(message), { code: 'EAUTH' })
      const job = locks.job(name, { ...DAILY_OPTIONS, storeErrorMessage }, () => {
        throw error
      })
      return expect(job.run()).rejects.toBe(error)
    }
    await fail('library', 'password hunter2', false)
    await fail('stored', 'disk\u001B[2J\nfull', true)
    await sandbox.sh('command', 'echo hunter2; echo hunter2 >&2; exit 1', ...DAILY).ended
    const calls = [['ls'], ['ls', '--json'], ['show', 'library'], ['show', 'command']] as const
    const results = await Promise.all(
      calls.map(([name, ...args]) => runCli(sandbox, name, ...args)),
    )
    for (const { stdout, stderr } of results) {
      expect(stdout).toMatch(/EAUTH|EXIT_1/)
      expect(stdout + stderr).not.toContain('hunter2')
      expect(stdout).not.toContain('\u001B')
    }
    expect(results[0]?.stdout).toMatch(/^stored .*: Error EAUTH: disk.*full$/m)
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
    expect(await sandbox.readFailure('x')).toBe('Command MAX_HOLD')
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
