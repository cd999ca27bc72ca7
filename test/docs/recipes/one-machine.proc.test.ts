/** Runs the recipes for one machine in several processes that are killed in the middle. */

import { once } from 'node:events'
import { mkdirSync } from 'node:fs'
import { createServer, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { expect, onTestFinished, test } from 'vitest'
import { connect } from '../../../src/index.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { Host, type Program } from '../../harness/helpers/host.ts'
import { RUN_MULTIPLIER } from '../../harness/helpers/settings.ts'
import { until } from '../../harness/helpers/until.ts'
import { readRecipe, readRecipeSource } from './helpers/recipe.ts'

const PROCESS_COUNT = 10
const REFRESH_COUNT = 100 * RUN_MULTIPLIER
/** In every tenth refresh, the process that asks for the new token is killed. */
const KILL_EVERY = 10

/** For a busy machine. The processes do everything one after the other. */
const TIMEOUT_MS = 300_000 * RUN_MULTIPLIER

const loginRecipe = readRecipe('oauth-token-refresh-cli.ts')
test(
  `one login token: ${PROCESS_COUNT} processes refresh it ${REFRESH_COUNT} times, once each time, also if they are killed`,
  { timeout: TIMEOUT_MS },
  async () => {
    const host = new Host('laptop')
    const programs: Program[] = []
    const pendingResponses: ServerResponse[] = []
    const killedAt = new Set<number>()
    /** The provider gives out 1, 2, 3 as access tokens and as refresh tokens. */
    let latestToken = 1
    let isUsed = true
    let expired = 0
    let revoked = ''

    /**
     * As with some providers, the refresh token before the latest is accepted again as long as
     * nobody has used the latest.
     */
    function refresh(token: number, program: number): number {
      const isRepeat = token === latestToken - 1 && !isUsed
      if (token !== latestToken && !isRepeat)
        revoked ||= `refresh token ${token} was used again after ${latestToken}`
      const shouldKill = token % KILL_EVERY === 0 && !killedAt.has(token)
      if (shouldKill) {
        killedAt.add(token)
        programs[program]!.kill('SIGKILL')
        start()
      }
      // Every other one dies before the provider has done anything.
      if (isRepeat || (shouldKill && token % (2 * KILL_EVERY) === 0)) return latestToken
      isUsed = false
      return (latestToken += 1)
    }

    /**
     * When all processes use the latest access token, it expires for all of them at the same
     * moment.
     */
    function useToken(token: number, response: ServerResponse): void {
      if (token !== latestToken) return void response.writeHead(401).end()
      isUsed = true
      if (pendingResponses.push(response) < PROCESS_COUNT) return
      const status = expired === REFRESH_COUNT ? 200 : 401
      if (status === 401) expired += 1
      for (const pending of pendingResponses.splice(0)) pending.writeHead(status).end()
    }

    const provider = createServer(({ url }, response) => {
      const [, route, token, program] = url!.split('/')
      if (route === 'use') useToken(Number(token), response)
      else response.end(String(refresh(Number(token), Number(program))))
    })
    await once(provider.listen(0, '127.0.0.1'), 'listening')
    onTestFinished(() => {
      provider.close()
      provider.closeAllConnections()
    })

    const { port } = provider.address() as AddressInfo
    const client = `
    const ask = (...path) => fetch('http://127.0.0.1:${port}/' + path.join('/'))
    export const use = async ({ access }) => (await ask('use', access)).status
    export async function refresh(token) {
      const next = await (await ask('refresh', token, process.env.PROGRAM)).text()
      return { access: next, refresh: next }
    }`
    const driver = `
    import { use } from './app.mjs'
    let token = readToken()
    while ((await use(token)) === 401) token = await newToken(token)
    await locks.close()`
    mkdirSync(`${host.home}/.my-tool`)
    host
      .writeFile('.my-tool/token.json', '{ "access": "1", "refresh": "1" }')
      .writeFile('app.mjs', client)
      .writeFile('tool.mjs', loginRecipe + driver)
    function start(): void {
      programs.push(
        host.start([process.execPath, 'tool.mjs'], { PROGRAM: String(programs.length) }),
      )
    }
    for (let count = 0; count < PROCESS_COUNT; count += 1) start()

    const isFinished = (): boolean =>
      revoked !== '' || programs.every(({ isRunning }) => !isRunning)
    await until(isFinished, 'the end of all processes', TIMEOUT_MS)
    expect({ revoked, expired, latest: latestToken }).toEqual({
      revoked: '',
      expired: REFRESH_COUNT,
      latest: REFRESH_COUNT + 1,
    })
    expect(killedAt.size).toBe(REFRESH_COUNT / KILL_EVERY)
    expect(programs.map(({ stderr }) => stderr).join('')).toBe('')
  },
)

const settingsRecipe = readRecipe('cli-file-locks.ts')
test('one writer for a settings file: no change is lost, and nobody reads half a file', async () => {
  const host = new Host('laptop')
  const CHANGES = 100
  const driver = `
    const own = process.env.PROGRAM
    for (let count = 1; count <= ${CHANGES}; count += 1) {
      await changeSettings((all) => {
        all[own] = count
        all.sum = (all.sum ?? 0) + 1
      })
      if (JSON.parse(readFileSync(file, 'utf8'))[own] !== count) throw new Error('a change is lost')
    }`
  host.writeFile('tool.mjs', settingsRecipe + driver)
  const programs = Array.from({ length: PROCESS_COUNT }, (_, program) =>
    host.start([process.execPath, 'tool.mjs'], { PROGRAM: String(program) }),
  )
  const results = await Promise.all(programs.map((program) => program.ended))
  expect(results).toEqual(results.map(() => ({ code: 0, stdout: '', stderr: '' })))
  const last = await host.start(['cat', '.my-tool/settings.json']).ended
  expect(JSON.parse(last.stdout)).toMatchObject({
    sum: PROCESS_COUNT * CHANGES,
    0: CHANGES,
    9: CHANGES,
  })
})

/** A checkout with the script for its agents. */
const createCheckout = (): Host =>
  new Host('laptop').writeScript('coding-agents.sh', readRecipeSource('coding-agents.sh'))

test('several agents run the tests at once, and an installation waits for them', async () => {
  const host = createCheckout().writeScript('node_modules/.bin/npm', 'echo "$@"; exec sleep 600')
  const testers = [host.sh('./coding-agents.sh test'), host.sh('./coding-agents.sh test')]
  for (const tester of testers) await tester.waitForStdout('test')
  const installer = host.sh('./coding-agents.sh install')
  const locks = closeAfterTest(connect(`file:${host.home}/.local/state/holdfast`))
  const countWaiters = async () => (await locks.admin.inspect('my-app/packages'))?.waiterCount
  await until(async () => (await countWaiters()) === 1, 'the installation in the queue')
  expect(installer.stdout).toBe('')
  for (const tester of testers) tester.kill('SIGTERM')
  await installer.waitForStdout('install')
})

test('one dev server for several agents: the second one is told who has it', async () => {
  const host = createCheckout()
  const start = (): Program => host.sh('./coding-agents.sh dev')
  host.writeScript('node_modules/.bin/vite', 'echo serves "$@"; exec sleep 600')
  const server = start()
  await server.waitForStdout('serves')
  const refused = await start().ended
  expect(refused).toMatchObject({
    code: 75,
    stdout: '',
    stderr: expect.stringContaining('held by') as string,
  })
  expect((await host.sh('./coding-agents.sh stop-dev').ended).code).toBe(0)
  expect((await server.ended).stdout).toBe('serves --port 3000\n')
})

test('several agents in one checkout: each commit has the files of one agent', async () => {
  const host = createCheckout()
  const [AGENTS, COMMITS] = [4, 3]
  const commitLine = './coding-agents.sh commit $AGENT.$count $AGENT.$count'
  const identity = {
    GIT_AUTHOR_NAME: 'a',
    GIT_AUTHOR_EMAIL: 'a@b',
    GIT_COMMITTER_NAME: 'a',
    GIT_COMMITTER_EMAIL: 'a@b',
  }
  expect((await host.start(['git', 'init', '--quiet']).ended).code).toBe(0)
  host.writeScript(
    'agent.sh',
    `for count in $(seq ${COMMITS}); do echo > $AGENT.$count; ${commitLine} || exit 1; done`,
  )
  const agents = Array.from({ length: AGENTS }, (_, agent) =>
    host.start(['./agent.sh'], { ...identity, AGENT: String(agent) }),
  )
  const results = await Promise.all(agents.map((agent) => agent.ended))
  expect(results.map(({ code }) => code)).toEqual(results.map(() => 0))
  const log = await host.start(['git', 'log', '--format=%s', '--name-only']).ended
  const commits = log.stdout
    .trim()
    .split(/\n(?=\d+\.\d+\n\n)/)
    .map((commit) => commit.trim().split(/\s+/))
  expect(commits.length).toBe(AGENTS * COMMITS)
  expect(commits.filter(([message, ...files]) => files.join() !== message)).toEqual([])
})
