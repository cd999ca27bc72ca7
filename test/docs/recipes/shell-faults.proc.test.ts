/** Runs the recipes for the CLI with a command that fails, or whose lease is lost halfway. */

import { Redis } from 'ioredis'
import { beforeEach, describe, expect, test } from 'vitest'
import { connect } from '../../../src/index.ts'
import { readSnippet } from '../../../tools/docs/pages.ts'
import { closeAfterFile } from '../../harness/helpers/cleanup.ts'
import { Host, type Program } from '../../harness/helpers/host.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { readRecipeSource, replaceOnce } from './helpers/recipe.ts'
import { revoke } from './helpers/replica.ts'

const server = closeAfterFile(await RedisServer.start())
const operator = closeAfterFile(connect(server.url))
const env = { HOLDFAST_URL: server.url }
const database = closeAfterFile(new Redis(server.port))
beforeEach(() => database.flushall())

const podCommand = /command: (\[.*\])/.exec(readSnippet('leader-deployment'))![1]!
const agentsScript = replaceOnce(
  readRecipeSource('coding-agents.sh'),
  'url=file:',
  'url=$HOLDFAST_URL',
)

function startPod(script: string): Program {
  const line = (JSON.parse(podCommand) as string[]).join(' ').replace(/ -- .*/, ' -- ./work.sh')
  return new Host('one').writeScript('work.sh', script).sh(line, env)
}

function startAgent(script: string): Program {
  return new Host('one')
    .writeScript('node_modules/.bin/npm', script)
    .writeScript('coding-agents.sh', agentsScript)
    .sh('./coding-agents.sh install', env)
}

describe.each([
  { title: 'a leading pod', start: startPod, name: 'scheduler', kind: 'election' },
  { title: 'a coding agent', start: startAgent, name: 'my-app/packages', kind: 'lock' },
] as const)('$title', ({ start, name, kind }) => {
  test('lets another process run after its command has failed', async () => {
    await start('echo fails; exit 3').waitForStdout('fails')
    const next = start('echo runs')
    await expect.poll(() => next.stdout).toContain('runs')
  })

  test('stops its command after a lost lease', async () => {
    const program = start('echo $$; exec sleep 600')
    await program.waitForStdout('\n')
    const pid = Number.parseInt(program.stdout)
    await revoke(operator, name, { kind })
    await expect.poll(() => isAlive(pid)).toBe(false)
  })
})

function isAlive(pid: number): boolean {
  try {
    return process.kill(pid, 0)
  } catch {
    return false
  }
}

test("a pipeline that has lost its lease fails before it deploys, and keeps its rival's lock", async () => {
  const steps = readRecipeSource('deploy-lock.yml').match(/holdfast (renew|release) .*/g)!
  const { token } = await operator.acquire('deploy', { detached: true, ttl: '1h' })
  await revoke(operator, 'deploy')
  const rival = await operator.acquire('deploy', { detached: true, ttl: '1h' })
  const runner = new Host('runner')
  for (const step of steps)
    expect((await runner.sh(step, { ...env, HOLDFAST_TOKEN: token }).ended).code).toBe(79)
  expect(await operator.release('deploy', rival.token)).toBe(true)
})
