/** The parts of the command line that need no process of their own: arguments, help, tables. */
import { spawn } from 'node:child_process'
import { expect, onTestFinished, test } from 'vitest'
import { tableOf } from '../../src/cli/commands/ls.ts'
import { exitCodeOf } from '../../src/cli/exit.ts'
import { commandHelp, programHelp } from '../../src/cli/help.ts'
import { fromPs, processOf, startOf } from '../../src/cli/supervisor/processes.ts'
import { Tree } from '../../src/cli/supervisor/process-tree.ts'
import { report } from '../../src/cli/format-lock.ts'
import { runCommand } from '../../src/cli/program.ts'
import { COMMANDS, PROGRAM } from '../../src/cli/commands/index.ts'
import { width } from '../../src/cli/terminal.ts'
import { speak } from '../../src/cli/output.ts'
import type { Participant } from '../../src/admin/inspect.ts'
import { ordinal } from '../../src/util/format.ts'
import type { LockStatus } from '../../src/locks.ts'
import { messageOf } from '../../src/util/error-info.ts'
import { runs } from './helpers/holdfast.ts'

test.each([
  ['run', 'NAME is missing; write holdfast run NAME'],
  ['run x -- ', 'the command after -- is empty'],
  ['run x echo hi', 'write -- before the command: -- echo hi'],
  ['run x --wait 5 minutes -- true', 'takes only NAME. A time is one word, such as 5m'],
  ['run x -wait 5 -- true', '-wait needs another dash: --wait'],
  ['run x --tll 5 -- true', "Unknown option '--tll'; did you mean --ttl?"],
  ['run x --wait soon -- true', "--wait is 'soon'; a duration is a number with a unit"],
  ['run x -n -w 5 -- true', '-n does not wait'],
  ['run x --every 1d -w 5 -- true', '--every does not wait'],
  ['run x -s -p 1/2 -- true', 'two kinds of locks'],
  ['run x -s --every 1d -- true', '--shared and --every are two kinds of locks'],
  ['run x -p 1/2 --every 1d -- true', '--permits and --every are two kinds of locks'],
  ['run x -p 5/4 -- true', '1/4 for one permit of four'],
  ['run x -E 256 -- true', 'from 0 to 255'],
  ['run x --signal NONE -- true', 'use a signal that ends a command'],
  ['run redis://:secret@host', 'holdfast run redis://… -- command'],
  ['ls a b', "leave out 'b', because holdfast ls takes only [START]"],
  ['release a --fence x', "--fence is 'x'; use a number"],
  ['ui --host ', '--host is empty; is its variable set?'],
  ['run x --label= -- true', '--label is empty'],
  ['doctor a', "leave out 'a', because holdfast doctor takes no argument"],
])('holdfast %s: 64, and a line that says why', async (line, text) => {
  const [name = '', ...args] = line.split(' ')
  const error = await runCommand(`holdfast ${name}`, COMMANDS[name]!, args).catch(
    (reason: unknown) => reason,
  )
  expect([exitCodeOf(error), messageOf(error)]).toEqual([64, expect.stringContaining(text)])
})

test('-h fits on a terminal', () => {
  for (const line of programHelp(COMMANDS, PROGRAM).split('\n'))
    expect(line.length).toBeLessThan(80)
  for (const [name, command] of Object.entries(COMMANDS)) {
    const lines = (isWhole: boolean) =>
      commandHelp(`holdfast ${name}`, command, isWhole).split('\n')
    expect(lines(false).length).toBeLessThanOrEqual(21)
    for (const line of [...lines(false), ...lines(true)])
      if (!line.includes(' holdfast ')) expect(line.length).toBeLessThan(80)
  }
})

const owner = { host: 'web-2', pid: 4121, user: 'alice', label: '\u001B[2Jnightly' }

function entry(fencingToken: bigint, more: Partial<Participant> = {}): Participant {
  const times = { ageMs: 200_000, heldMs: 187_000, remainingMs: 24_000 }
  return { fencingToken, owner, weight: 1, exclusive: true, retained: false, ...times, ...more }
}

function view(more: Partial<LockStatus> = {}): LockStatus {
  return {
    name: 'deploy/api',
    kind: 'lock',
    capacity: 1,
    holders: [entry(1n)],
    waiters: [entry(2n)],
    waiterCount: 3,
    ...more,
  }
}

test('ls: a row for each holder, and a line for one that does not answer, with the command that takes the lock away', () => {
  const late = entry(1n, { owner: { host: 'db', ttlMs: 60_000 } })
  const permits = [entry(4n, { weight: 2 }), entry(5n, { retained: true })]
  const views = [
    view(),
    view({ holders: [late], waiterCount: 0 }),
    view({ kind: 'semaphore', capacity: 9, holders: permits }),
  ]
  expect(tableOf(views)).toBe(
    [
      'NAME        HELD BY                                    FOR   WAITING  LEASE',
      'deploy/api  web-2 pid 4121 ([2Jnightly)                3:07  3        0:24',
      'deploy/api  db                                         3:07           0:24',
      'deploy/api  web-2 pid 4121 ([2Jnightly), 2 of 9        3:07  3        0:24',
      '            web-2 pid 4121 ([2Jnightly), 1 of 9, done  3:07           0:24',
      'db has not renewed for 0:36: dead, frozen or cut off. To take the lock away: holdfast release deploy/api --fence 1',
      '',
    ].join('\n'),
  )
})

test('show: the last success of a job, and when it may run again', () => {
  const times = { heldMs: 3 * 3_600_000, remainingMs: 9 * 3_600_000 }
  const done = view({
    name: 'report',
    holders: [entry(7n, { ...times, retained: true })],
    waiters: [],
    waiterCount: 0,
  })
  expect(report(done).replace(/\d\d:\d\d:\d\d/, 'TIME')).toBe(
    `  done by   web-2 pid 4121 ([2Jnightly)
  begun     TIME (3h 0m ago), fence 7
  next run  in 9h 0m at the earliest
  release   holdfast release report --fence 7
`,
  )
  // On PostgreSQL, a program froze in a transaction that began with `postgresCondition`.
  const frozen = entry(7n, { ...times, retained: true, remainingMs: 50 })
  expect(report(view({ holders: [frozen] }))).toMatch(
    /held by .*\n.*\n +its open transaction keeps others out\n/,
  )
})

test('show: a holder that renews is asked, and the lock is taken from one that does not, at the server that was typed', () => {
  onTestFinished(() => speak({}))
  speak({ url: 'redis://me:secret@my-redis/0' })
  const text = report(view({ name: "it's" }))
  expect(text.replace(/\d\d:\d\d:\d\d/, 'TIME')).toBe(
    `  held by  web-2 pid 4121 ([2Jnightly)
  since    TIME (3:07), fence 1, lease 0:24
  1st      web-2 pid 4121 ([2Jnightly) for 3:20, fence 2
  queue    2 more waiting
  release  holdfast release 'it'\\''s' --url 'redis://…@my-redis/0'
`,
  )
  speak({})
  const late = entry(1n, { owner: { ttlMs: 60_000 } })
  expect(report(view({ holders: [late] }))).toMatch(
    / +release +holdfast release deploy\/api --fence 1\n/,
  )
  // Where a lease lasts long because the end of a process is noticed at once.
  const busy = entry(1n, {
    remainingMs: 470_000,
    owner: { ttlMs: 600_000, ...{ renewalTtlMs: 30_000 } },
  })
  expect(report(view({ holders: [busy] }))).toMatch(
    /^ +has not renewed for 2:10: busy or stopped$[^]+ release deploy\/api --fence 1$/m,
  )
})

test('text: its width in columns, and places as people say them', () => {
  expect(['abc', '漢字', 'e\u0301', '🔒', ''].map(width)).toEqual([3, 4, 1, 2, 0])
  expect([1, 2, 3, 4, 11, 12, 21, 111].map(ordinal).join(' ')).toBe(
    '1st 2nd 3rd 4th 11th 12th 21st 111th',
  )
})

test('ps tells the same as /proc', () => {
  const { pid, parent, group } = processOf(process.pid)!
  expect(fromPs().find((each) => each.pid === process.pid)).toMatchObject({ pid, parent, group })
})

test.runIf(process.platform === 'linux')(
  'a pid that another process has by now is left alone',
  async () => {
    const bystander = spawn('sleep', ['100'], { detached: true })
    const tree = new Tree(process.pid)
    tree.plant({ pid: bystander.pid!, startedAt: startOf(bystander.pid!) - 1 })
    await tree.kill()
    expect(runs(bystander.pid!)).toBe(true)
    bystander.kill('SIGKILL')
  },
)
