/** The limits in `docs/error-handling.md`, in a process with little memory. */

import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { expect, test } from 'vitest'

/** Each call gets 8 MB of text, for which a quadratic pattern would need hours. */
const CALLS = [
  'locks.acquire(huge)',
  'locks.acquire([huge])',
  "locks.acquire(Array.from({ length: 1e6 }, () => 'a'))",
  "locks.acquire('a', { label: huge })",
  "locks.acquire('a', { ttl: huge })",
  "locks.acquire('a', { wait: huge })",
  "locks.acquire('a', { maxWaiters: huge })",
  "locks.acquire('a', { [huge]: 1 })",
  "locks.renew('a', huge, '1m')",
  'locks.semaphore(huge, 2)',
  "locks.semaphore('a', 46_341)",
  'locks.election(huge)',
  "locks.job('a', { cron: huge }, () => {})",
  "locks.job('a', { cron: '@every ' + huge }, () => {})",
  "locks.job('a', { cron: '@daily', timeZone: huge }, () => {})",
  'locks.admin.list(huge)',
  'locks.admin.listJobs(huge)',
  "locks.admin.inspect('a', { kind: huge })",
  "locks.admin.pauseJob('a', { reason: huge })",
  "connect('memory:', { prefix: huge })",
  'connect(huge)',
  ...['redis', 'etcd', 'postgres', 'mysql', 'mongodb'].map(
    (kind) => `connect('${kind}://' + huge)`,
  ),
  "connect('file:' + huge)",
]

test.for([':', ' ', '1', '[object A', 'a,'])(
  'a huge input of %j is refused with a code and a short message',
  async (piece) => {
    const program = `
      import { connect } from 'holdfast'
      const locks = connect('memory:')
      const huge = ''.padEnd(8e6, ${JSON.stringify(piece)})
      for (const call of [${CALLS.map((call) => `async () => ${call}`).join()}])
        await call().then(
          () => console.log('accepted'),
          ({ code, message }) => console.log(code, message.length < 400),
        )`
    const args = ['--max-old-space-size=64', '--input-type=module', '-e', program]
    const { stdout } = await promisify(execFile)(process.execPath, args)
    const outcomes = stdout.trim().split('\n')
    expect(outcomes.map((outcome, index) => `${CALLS[index]}: ${outcome}`)).toEqual(
      CALLS.map(
        (call) =>
          `${call}: ${/^connect\([^,]*\)$/.test(call) ? 'INVALID_CONFIG' : 'INVALID_ARGUMENT'} true`,
      ),
    )
  },
)
