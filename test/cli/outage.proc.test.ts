/** What the CLI says, and how it exits, while its server refuses connections. */

import { expect, test } from 'vitest'
import { connect } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { BIN, CliSandbox } from '../harness/helpers/cli.ts'
import { TcpProxy } from '../harness/proxies/tcp-proxy.ts'
import { RedisServer } from '../harness/servers/redis.ts'
import { Terminal, hasTmux } from './helpers/terminal.ts'

test.skipIf(!hasTmux)(
  'on a terminal, a command that retries names its server once (needs tmux)',
  async () => {
    const noticeCounts = {
      ls: 1,
      'run x -- true': 1,
      'run x --cron @daily -- true': 1,
      'run x -n -- true': 0,
      'job trigger x': 1,
      'job trigger x -w 0': 0,
      doctor: 0,
    }
    const checks = Object.entries(noticeCounts).map(async ([command, count]) => {
      const terminal = new Terminal(new CliSandbox(), 300)
      terminal.type(
        `HOLDFAST_URL=redis://:secret@127.0.0.1:1 ${process.execPath} ${BIN} ${command}; echo code $?`,
      )
      const screen = await terminal.waitForScreen(/^code 69/m)
      expect(
        screen.match(/retrying, because redis:\/\/.{1,3}@127\.0\.0\.1:1 /g) ?? [],
        command,
      ).toHaveLength(count)
    })
    await Promise.all(checks)
  },
)

test('a release whose reply was lost exits with 69, because the lease may have expired', async () => {
  const server = closeAfterTest(await RedisServer.start())
  const proxy = closeAfterTest(await TcpProxy.start(server.port))
  const locks = closeAfterTest(connect(server.url, { wait: '1m' }))
  const { token } = await locks.acquire('deploy', { detached: true, ttl: '1h' })
  void proxy.stall(/:1\r\n$/, 'down').then(() => proxy.reset())
  const url = `redis://127.0.0.1:${proxy.port}`
  const ended = await new CliSandbox().start(['release', 'deploy', '--token', token, '--url', url])
    .ended
  expect(ended).toMatchObject({
    code: 69,
    stderr: expect.stringMatching(/has ended.*may have expired/),
  })
  expect(await locks.admin.inspect('deploy')).toBeUndefined()
})
