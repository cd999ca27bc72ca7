/** `holdfast run` on one machine: its exit codes, what its command gets, and what it prints. */
import { execFileSync, spawnSync } from 'node:child_process'
import { chmodSync, chownSync, existsSync, mkdirSync, writeFileSync } from 'node:fs'
import { describe, expect, test } from 'vitest'
import { connect } from '../../src/index.ts'
import { createRandom } from '../../harness/random.ts'
import { SEED } from '../helpers/settings.ts'
import { BIN, CliProcess, CliSandbox, DAILY, isProcessRunning, until } from './helpers/holdfast.ts'

describe('exit codes', () => {
  test('the code of the command is ours, and a signal that killed it kills us', async () => {
    const place = new CliSandbox()
    const ending = async (line: string) => {
      const { code, signal, stderr } = await place.sh('x', line).ended
      return [code ?? signal, stderr]
    }
    expect(await ending('exit 7')).toEqual([7, ''])
    expect(await ending('kill -TERM $$')).toEqual(['SIGTERM', ''])
    // Our own core file would overwrite that of the command.
    expect(await ending('ulimit -c 0; kill -SEGV $$')).toEqual([139, ''])
    expect(await ending('kill -KILL $$')).toEqual([137, ''])
  })

  test('75: held, and who holds it, unless nobody wants to know', async () => {
    const place = new CliSandbox()
    const holder = await place.startHolder('x', '--label', 'nightly')
    const { code, stderr } = await place.run('x', '-w', '0.5', '--', 'true').ended
    expect(code).toBe(75)
    expect(stderr).toMatch(
      new RegExp(
        `holdfast: "x" is held; timed out after 500 ms\n  held by  \\S+ pid ${holder.pid} \\(nightly\\)\n  since    .*\n` +
          `  release  holdfast release x --request --url ${place.url}\n$`,
      ),
    )
    const busy = (...options: string[]) => place.run('x', '-n', ...options, '--', 'true').ended
    expect(await busy('-q')).toMatchObject({ code: 75, stderr: '' })
    expect(await busy('-E', '3')).toMatchObject({
      code: 3,
      stderr: expect.stringContaining('did not wait') as string,
    })
    expect(await busy('-E', '0')).toMatchObject({ code: 0, stderr: '' })
    place.finishHolder()
    expect(await holder.ended).toMatchObject({ code: 0 })
  })

  test('69, 77 and 78: the store is full, belongs to another user, or is open to others', async () => {
    const place = new CliSandbox()
    const words = ['run', 'x', '--url', place.url, '--', 'touch', place.path('up')]
    const full = spawnSync('sh', [
      '-c',
      'ulimit -f 0; exec "$0" "$@"',
      process.execPath,
      BIN,
      ...words,
    ])
    expect(full.status).toBe(69)
    expect(existsSync(place.path('up'))).toBe(false)
    const at = (url: string) => place.start(['run', 'x', '--url', url, '--', 'true']).ended
    mkdirSync(place.path('theirs'), { mode: 0o700 })
    const isRoot = process.getuid!() === 0
    if (isRoot) chownSync(place.path('theirs'), 65_534, 65_534)
    expect(await at(isRoot ? `file:${place.dir}/theirs` : 'file:/usr')).toMatchObject({
      code: 77,
      stdout: '',
    })
    mkdirSync(place.path('open'))
    chmodSync(place.path('open'), 0o777)
    expect(await at(`file:${place.dir}/open`)).toMatchObject({ code: 78 })
    expect(await at('foo:bar')).toMatchObject({ code: 78 })
  })

  test('70: a bug of holdfast ends the command, and is said to be one', async () => {
    const place = new CliSandbox()
    const words = [
      'run',
      'x',
      '--url',
      place.url,
      '--',
      'sh',
      '-c',
      'echo $$ > $DIR/pid; touch $DIR/up; sleep 60',
    ]
    const bug = `data:text/javascript,import fs from 'node:fs'; const look = setInterval(() => { if (fs.existsSync('${place.dir}/up')) { clearInterval(look); throw new Error('boom') } }, 20)`
    const { code, stderr } = await place.start(words, { node: ['--import', bug] }).ended
    expect(stderr).toContain('holdfast: this is a bug in holdfast: Error: boom')
    expect(code).toBe(70)
    await until(() => !isProcessRunning(Number(place.read('pid'))), 'the end of the command')
  })

  test('126 and 127: the command cannot be started, and a job that did not start is not done', async () => {
    const place = new CliSandbox()
    writeFileSync(place.path('script'), '#!/bin/sh\n')
    writeFileSync(place.path('bad'), '#!/no/such/interpreter\n', { mode: 0o755 })
    const code = async (file: string) => (await place.run('x', ...DAILY, '--', file).ended).code
    expect([await code(place.path('script')), await code(place.path('bad'))]).toEqual([126, 127])
    expect(await place.run('x', '-n', '--', 'no-such-command').ended).toMatchObject({
      code: 127,
      stderr: 'holdfast: no-such-command: command not found, or its interpreter is missing\n',
    })
  })

  test('a job that fails without a word is reported, for example in the mail of cron', async () => {
    const { code, stderr } = await new CliSandbox().run(
      'x',
      '--every',
      '60',
      '--',
      'sh',
      '-c',
      'exit 3',
    ).ended
    expect([code, stderr]).toEqual([
      3,
      'holdfast: "x" is not done (exit code 3), so the next call runs it again\n',
    ])
  })

  test('79: taken away, and killed at once; or only the answer to the release says so', async () => {
    const place = new CliSandbox()
    const holder = place.sh(
      'x',
      'trap "" TERM; echo $HOLDFAST_FENCING_TOKEN > $DIR/fence; touch $DIR/up; sleep 60',
      '--json',
    )
    await place.waitForFile('up')
    const locks = connect(place.url)
    expect(await locks.forceRelease('x', BigInt(place.read('fence')))).toBe(true)
    await locks.close()
    const { code, stderr } = await holder.ended
    expect(code).toBe(79)
    const events = stderr
      .trimEnd()
      .split('\n')
      .map((line) => JSON.parse(line) as object)
    expect(events.at(-1)).toMatchObject({
      type: 'error',
      code: 79,
      message: expect.stringContaining('by an operator'),
    })
    const release = `${process.execPath} ${BIN} release x --url ${place.url} --force --fencing-token $HOLDFAST_FENCING_TOKEN`
    expect(await place.sh('x', release, '--ttl', '10m').ended).toMatchObject({
      code: 79,
      stderr: expect.stringContaining('"x" was lost before the command ended') as string,
    })
  })
})

describe('the command', () => {
  test('its stdin, stdout and stderr are untouched, byte for byte', async () => {
    const place = new CliSandbox()
    const random = createRandom(SEED)
    const input = Buffer.from(Array.from({ length: 3_000_000 }, () => 256 * random()))
    const { stdout, code } = await place.start(['run', '--url', place.url, 'x', '--', 'cat'], {
      input,
    }).ended
    expect(Buffer.from(stdout, 'latin1').equals(input)).toBe(true)
    expect(code).toBe(0)
    // The command gets our own descriptors, and we did not make them non-blocking.
    const flags = 'grep flags /proc/self/fdinfo/0 /proc/self/fdinfo/1 /proc/self/fdinfo/2'
    expect((await place.sh('x', flags, '-v').ended).stdout).not.toMatch(/:\s+0\d*[4567]\d{3}$/m)
  })

  test('it gets the open files of its shell, and also those with high numbers', async () => {
    const place = new CliSandbox()
    const numbers = [3, 9, 10, 14, 17, 18, 63]
    const inner = numbers.map((fd) => `echo ${fd} >&${fd}`).join('; ')
    const open = numbers.map((fd) => `${fd}>$DIR/log${fd}`).join(' ')
    const run = `'${process.execPath}' '${BIN}' run y --url ${place.url} -- bash -c '${inner}'`
    expect(await place.sh('x', `bash -c "exec ${open}; ${run}"`).ended).toMatchObject({ code: 0 })
    expect(numbers.map((fd) => place.read(`log${fd}`).trim())).toEqual(numbers.map(String))
  })

  test('it finds what it holds in its environment, and its name as it was typed', async () => {
    const place = new CliSandbox()
    const line =
      'echo $HOLDFAST_NAME $HOLDFAST_MODE $HOLDFAST_FENCING_TOKEN; tr "\\0" " " < /proc/$$/cmdline'
    const { stdout } = await place.sh('a b', line).ended
    expect(stdout).toMatch(/^a b exclusive [1-9]\d*\nsh -c /)
  })

  test('shared holders run together, permits up to their number', async () => {
    for (const [mode, other] of [
      [['-s'], []],
      [
        ['-p', '1/2'],
        ['-p', '2/2'],
      ],
    ]) {
      const place = new CliSandbox()
      await place.startHolder('x', ...mode!)
      expect(await place.run('x', ...mode!, '-n', '--', 'true').ended).toMatchObject({ code: 0 })
      expect(await place.run('x', ...other!, '-n', '--', 'true').ended).toMatchObject({ code: 75 })
    }
  })

  test.each([[['x']], [['between', 'x']]])(
    'a job under its own lock is skipped, and does not count as done: %j',
    async (names) => {
      const place = new CliSandbox()
      const inner = `${names.map((name) => `'${process.execPath}' '${BIN}' run ${name} --every 1h --url ${place.url} -- `).join('')}true`
      const { code, stderr } = await place.sh('x', inner, '--every', '1h').ended
      expect({ code, stderr }).toMatchObject({
        code: 75,
        stderr: expect.stringMatching(/Acquire the lock only once/) as string,
      })
      expect((await place.sh('x', 'echo ran', '--every', '1h').ended).stdout).toBe('ran\n')
    },
  )

  test('commands that wait for themselves or for each other are warned', async () => {
    const place = new CliSandbox()
    const nested = (...names: string[]): string =>
      names
        .map((name) => `'${process.execPath}' '${BIN}' run ${name} --url ${place.url} -- `)
        .join('')
    const [one, two] = [
      place.sh('x', `${nested('x')} true`),
      place.sh('a', `${nested('b', 'a')} true`),
    ]
    // Both hold before they ask for the other one.
    const meet = (mine: string, other: string): string =>
      `touch $DIR/${mine}; while [ ! -e $DIR/${other} ]; do sleep 0.02; done`
    const others = [['m', 'n'] as const, ['n', 'm'] as const].map(([mine, other]) =>
      place.sh(mine, `${meet(mine, other)}; ${nested(other)} true`),
    )
    await one.waitForStderr(
      /^"x" is held by .* pid \d+ .*, which has started this program.* Acquire the lock only once/m,
    )
    await two.waitForStderr(/^"a" is held by .*, which has started this program/m)
    for (const each of others)
      await each.waitForStderr(
        /^"[mn]" is held by a client that is waiting for "[mn]", which you hold/m,
      )
  })
})

/** Node starts the job, and closes the descriptors that a child would inherit. */
const byNode = (options: string): string =>
  `${process.execPath} -e 'child_process.spawn("sh", [process.env.DIR + "/job"], { stdio: "ignore", ${options} }).unref()'`

describe('what the command leaves running', () => {
  /** A place with a job that runs until the file `go` exists. */
  const withJob = (): CliSandbox => {
    const place = new CliSandbox()
    const job =
      'echo $$ > DIR/pid; touch DIR/up; while [ ! -e DIR/go ]; do sleep 0.02; done; echo job >> DIR/log'
    writeFileSync(place.path('job'), job.replaceAll('DIR', place.dir))
    return place
  }

  test.each([
    ['a job in the background', 'sh $DIR/job &'],
    [
      'one in a session of its own, without its environment',
      '(env -i PATH=$PATH setsid sh $DIR/job &)',
    ],
    ['one without the descriptors of its parent', byNode('')],
  ])(
    '%s: the lock is held until it has ended, and the code is that of the command',
    async (_, start) => {
      const place = withJob()
      const holder = place.sh('x', `${start}\nexit 3`)
      await place.waitForFile('up')
      const next = await place.startWaiter('x', 'echo next >> $DIR/log')
      await holder.waitForStderr(
        /the command exited, but left sh \(pid \d+\) .*running\. "x" stays held while descendants run/,
      )
      place.finishHolder()
      expect(await holder.ended).toMatchObject({ code: 3 })
      await next.ended
      expect(place.read('log')).toBe('job\nnext\n')
    },
  )

  test('TERM ends it, and leaves the code as it is', async () => {
    const place = withJob()
    const holder = place.sh('x', 'setsid sh $DIR/job & exit 3')
    await place.waitForFile('up')
    await holder.waitForStderr(/left sh/)
    holder.kill('SIGTERM')
    expect(await holder.ended).toMatchObject({ code: 3 })
    expect(isProcessRunning(Number(place.read('pid')))).toBe(false)
  })

  test('TERM that came before the command had ended ends it, too, even in a session of its own', async () => {
    const place = withJob()
    const holder = place.sh('x', 'setsid sh $DIR/job & wait')
    await place.waitForFile('up')
    holder.kill('SIGTERM')
    expect(await holder.ended).toMatchObject({ signal: 'SIGTERM' })
    expect(isProcessRunning(Number(place.read('pid')))).toBe(false)
  })

  test.each([
    ['a daemon', [], byNode('detached: true')],
    [
      'anything, with --no-wait-children,',
      ['--no-wait-children'],
      'sh $DIR/job > /dev/null 2>&1 &',
    ],
  ])('%s does not keep the lock, and is left alone', async (_, options, start) => {
    const place = withJob()
    expect(await place.sh('x', start, ...options).ended).toMatchObject({ code: 0, stderr: '' })
    expect(await place.run('x', '-n', '--', 'true').ended).toMatchObject({ code: 0 })
    await place.waitForFile('up')
    expect(isProcessRunning(Number(place.read('pid')))).toBe(true)
    place.finishHolder()
    await place.waitForFile('log')
  })
})

test('off a terminal, one line says who holds, the place and the lease; -v and --json say more', async () => {
  const place = new CliSandbox()
  const holder = await place.startHolder('x', '--label', 'a\u001B[2Jb')
  const waiter = await place.startWaiter('x')
  const program = place.run('x', '--json', '--', 'true')
  await program.waitForStderr(/2,/)
  const quiet = place.run('x', '-q', '--', 'true')
  place.finishHolder()
  expect((await waiter.ended).stderr).toMatch(
    new RegExp(
      `^holdfast: waiting for x: 1st of 1, 0:\\d\\d; held 0:\\d\\d by \\S+ pid ${holder.pid} \\(a\\[2Jb\\), lease \\d:\\d\\d\n$`,
    ),
  )
  const lines = (await program.ended).stderr.trimEnd().split('\n')
  const events = lines.map((line) => JSON.parse(line) as { type: string })
  // On a busy machine, one of them says that it stood still.
  expect(events.filter(({ type }) => type !== 'note')).toMatchObject([
    { type: 'lock.waiting', name: 'x', position: 2, holders: [{ owner: { pid: holder.pid } }] },
    { type: 'lock.acquired', mode: 'exclusive' },
    { type: 'lock.released', outcome: 'released' },
  ])
  expect((await quiet.ended).stderr).toBe('')
  expect((await place.run('x', '-v', '--', 'true').ended).stderr).toMatch(
    /^holdfast: acquired .*\n[^]*released "x"\n$/,
  )
})

const canUnshare = spawnSync('unshare', ['--pid', '--fork', '--mount-proc', 'true']).status === 0

test.skipIf(!canUnshare)(
  'the topmost descendant is named, even if pids have wrapped around',
  () => {
    const setLastPid = (pid: number): string => `echo ${pid} > /proc/sys/kernel/ns_last_pid`
    const job = `sh -c '${setLastPid(300)}; sleep 5; true' &`
    const run = [process.execPath, BIN, 'run', '--url', `file:${new CliSandbox().dir}`, 'x', '--']
    const namespace = ['--pid', '--fork', '--mount-proc', 'sh', '-c', `${setLastPid(5000)}; "$@"`]
    const { stderr } = spawnSync('unshare', [...namespace, 'sh', ...run, 'sh', '-c', job])
    expect(String(stderr)).toMatch(/left sh \(pid 5\d{3}\) and 1 more running/)
  },
)

test.skipIf(!canUnshare)(
  'as the first process of a container: the end of the command is told by the code',
  () => {
    const place = new CliSandbox()
    const container = [
      '--pid',
      '--fork',
      '--kill-child',
      '--mount-proc',
      process.execPath,
      BIN,
      'run',
      'x',
    ]
    const words = [...container, '--url', place.url, '--', 'sh', '-c', 'kill -TERM $$']
    expect(spawnSync('unshare', words).status).toBe(143)
  },
)

test('an old Node gets one clear line', () => {
  const as = (version: string) =>
    spawnSync(process.execPath, [
      '-e',
      `Object.defineProperty(process.versions, 'node', { value: '${version}' }); require('${BIN}')`,
    ])
  const { status, stderr } = as('22.12.0')
  expect([status, String(stderr)]).toEqual([
    78,
    expect.stringMatching(/^holdfast needs Node 22.13 .* is Node 22.12.0\./),
  ])
  expect(String(as('22.13.0').stderr)).not.toContain('needs Node')
})

test('a start loads no client of a server, and writes no file but the store', async () => {
  const place = new CliSandbox()
  const node = ['--import', new URL('record-loads.mjs', import.meta.url).href]
  const env = { TMPDIR: place.dir }
  await place.start(['run', '--url', place.url, 'x', '--', 'true'], { node, env }).ended
  const loaded = place
    .read('loaded')
    .split('\n')
    .filter((url) => /\/(dist|node_modules)\//.test(url))
  expect(loaded.map((url) => url.replace(/.*\/dist\//, '')).sort()).toEqual([
    'bin/main.js',
    'shared/common.js',
    'shared/core.js',
    'shared/format-url.js',
    'shared/rolldown-runtime.js',
  ])
  expect(execFileSync('ls', [place.dir], { encoding: 'utf8' })).toBe('loaded\nstore\n')
})

test('neither the words of a command nor its environment are written into the store', async () => {
  const place = new CliSandbox()
  const words = [
    'run',
    '--url',
    place.url,
    'x',
    '--',
    'sh',
    '-c',
    'touch $DIR/up; sleep 60',
    '--password=hunter2',
  ]
  const { pid } = place.start(words, { env: { API_TOKEN: 'swordfish' } })
  await place.waitForFile('up')
  const has = (text: string) => spawnSync('grep', ['-r', text, place.path('store')]).status === 0
  expect([String(pid), 'hunter2', 'swordfish', 'touch'].map(has)).toEqual([
    true,
    false,
    false,
    false,
  ])
})

test('the rest of the command line: help, version, and JSON for a mistake', async () => {
  const said = async (...words: string[]) => (await new CliProcess(words).ended).stdout
  expect(await said('--version')).toMatch(/^\d+\.\d+\.\d+\n$/)
  expect(await said('--help')).toContain('holdfast run NAME -- command')
  const { code, stderr } = await new CliProcess(['run', 'x', '--wat', '--json', '--', 'true']).ended
  expect([code, JSON.parse(stderr)]).toMatchObject([64, { type: 'error', code: 64 }])
})
