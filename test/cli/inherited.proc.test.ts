/** A command under a lock starts with all that it would have without one. */

import { execFileSync, spawnSync } from 'node:child_process'
import { cpSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { resolve } from 'node:path'
import { describe, expect, test } from 'vitest'
import { BIN, CliSandbox, findWatchdog, isProcessRunning } from '../harness/helpers/cli.ts'

const HOLDFAST = `'${process.execPath}' '${BIN}' run x --`

describe.runIf(process.platform === 'linux')('a command has, as with flock,', () => {
  test('the directory, masks, priority, limits and open files of the shell', () => {
    const sandbox = new CliSandbox()
    // Node raises the limit of open files, and the original value is unknown. `echo $(readlink …)`
    // would add a pipe of the shell itself.
    const probe = `pwd; umask; nice; cat /proc/self/oom_score_adj; grep -v 'open files' /proc/self/limits
      for fd in 3 4 5 6 7 8 9; do echo $fd; readlink /proc/$$/fd/$fd; done`
    writeFileSync(sandbox.path('probe.sh'), probe)
    const runProbe = (prefix: string): string => {
      const shell = `cd ${sandbox.dir}; umask 027; ulimit -Sc 0; ulimit -Sf 100000; exec 4>&1 7</etc/passwd 8>>log 9<>log; nice -n 5 ${prefix} sh probe.sh`
      return execFileSync('sh', ['-c', shell], {
        encoding: 'utf8',
        env: { ...process.env, HOLDFAST_URL: sandbox.url },
      })
    }
    // The numbers of pipes and sockets differ.
    const [withLock, withoutLock] = [HOLDFAST, ''].map((prefix) =>
      runProbe(prefix).replaceAll(/(pipe|socket):\[\d+\]/g, '$1'),
    )
    expect(withLock).toBe(withoutLock)
  })

  test.skipIf(spawnSync('make', ['-v']).status !== 0)('the job server of make', () => {
    const sandbox = new CliSandbox()
    const makefile =
      'all:\n\t+@$(LOCK) $(MAKE) --no-print-directory parts\nparts: a b\na b:\n\t@echo $@\n'
    writeFileSync(sandbox.path('Makefile'), makefile)
    const env = { ...process.env, HOLDFAST_URL: sandbox.url, LOCK: HOLDFAST, MAKEFLAGS: '' }
    const { stdout, stderr } = spawnSync('make', ['-j2', '-C', sandbox.dir, '-s'], {
      env,
      encoding: 'utf8',
    })
    // Without it, make would warn.
    expect({ made: stdout.trim().split('\n').sort(), stderr }).toEqual({
      made: ['a', 'b'],
      stderr: '',
    })
  })
})

test('the watchdog needs no file: a deploy may replace the package while the command runs', async () => {
  const sandbox = new CliSandbox()
  for (const name of ['bin', 'dist', 'package.json'])
    cpSync(name, sandbox.path(`app/${name}`), { recursive: true })
  symlinkSync(resolve('node_modules'), sandbox.path('app/node_modules'))
  const script = 'echo $$ > $DIR/pid; touch $DIR/up; sleep 60'
  const args = ['run', '--url', sandbox.url, 'x', '-v', '--', 'sh', '-c', script]
  const holder = sandbox.start(args, { bin: sandbox.path('app/bin/holdfast.cjs') })
  await sandbox.waitForFile('up')
  rmSync(sandbox.path('app'), { recursive: true })
  process.kill(findWatchdog(holder.pid)!, 'SIGKILL')
  await holder.waitForStderr(/restarting it/)
  // By the time this waiter is queued, the new watchdog has been told the pid of the command.
  const next = sandbox.run('x', '--', 'true')
  await next.waitForStderr(/1st of 1/)
  holder.kill('SIGKILL')
  expect(await next.ended).toMatchObject({ code: 0 })
  expect(isProcessRunning(Number(sandbox.read('pid')))).toBe(false)
})
