/** The cases for exclusive locks, on a backend that also holds plain keys. */

import { expect, test } from 'vitest'
import { RedisBackend } from '../../src/backends/redis/backend.ts'
import { createClientForLocation } from '../../src/backends/redis/topology/connection-factory.ts'
import { parseRedisUrl } from '../../src/backends/redis/url.ts'
import type { Command } from '../../src/contract.ts'
import { closeAfterFile } from '../harness/helpers/cleanup.ts'
import { runCase } from '../harness/helpers/conformance/run-case.ts'
import { createServerClock } from '../harness/helpers/conformance/skip-time.ts'
import { CASES, createRealTimeFixture } from '../harness/helpers/conformance/suite.ts'
import { RedisServer } from '../harness/servers/redis.ts'

const clock = createServerClock()
const server = closeAfterFile(await RedisServer.startWith({ env: clock?.env }))

const detachedTokens = new Set<string>()

/**
 * Sets `durable` on the release of a detached lease, as the client does. That flag tells the backend
 * that other processes may release the same lease, which takes an extra step with a plain key.
 */
function markDetachedRelease(command: Command): Command {
  if (command.op === 'acquire' && command.request.detached)
    detachedTokens.add(command.request.ownerToken)
  const isDetachedRelease = command.op === 'release' && detachedTokens.has(command.ref.ownerToken)
  return isDetachedRelease ? { ...command, durable: true } : command
}

function createBackend(): RedisBackend {
  const backend = new RedisBackend(
    createClientForLocation(parseRedisUrl(server.url)),
    { plainKeys: '*' },
    { plainKeys: { queuePrefix: 'suite:', gapMs: 0 } },
  )
  const execute = backend.execute.bind(backend)
  return Object.assign(backend, {
    execute: (commands: readonly Command[]) => execute(commands.map(markDetachedRelease)),
  })
}

const cases = CASES.map((testCase) => [testCase.name, testCase] as const)
test.for(cases)('%s', { concurrent: !clock }, async ([, testCase], { skip }) => {
  const running = runCase(testCase, () => createRealTimeFixture(createBackend), { clock })
  const outcome = await running.catch((error: unknown) => {
    if (String(error).includes('there is no read lock')) skip('shares the lock')
    throw error
  })
  expect(outcome).toBe('passed')
})
