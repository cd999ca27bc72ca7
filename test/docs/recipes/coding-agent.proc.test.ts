/** The coding agent of `examples/`, on one laptop: ten copies in three checkouts. */

import { once } from 'node:events'
import { mkdirSync, readFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { expect, onTestFinished, test } from 'vitest'
import { Host, type Program } from '../../harness/helpers/host.ts'

const COPY_COUNT = 10
const TURN_COUNT = 10
/** A login is good for this many turns. */
const TURNS_PER_LOGIN = 7

test('ten copies, one of them killed and one frozen: each refresh token is used once, and each turn is counted', async () => {
  const host = new Host('laptop')
  const programs: Program[] = []
  let latestToken = 1
  let remainingTurns = TURNS_PER_LOGIN
  const misused: string[] = []
  let isKilled = false

  /** Each copy has its own path, so the provider knows which one calls. */
  const provider = createServer(({ url, headers }, response) => {
    const [, copy, route] = url!.split('/')
    const program = programs[Number(copy)]!
    const token = headers.authorization
    if (route === 'turn') {
      const isValid = token === `a${latestToken}` && remainingTurns > 0
      if (isValid) remainingTurns -= 1
      return void response.writeHead(isValid ? 200 : 401).end()
    }
    if (token !== `r${latestToken}`) misused.push(`${token} after r${latestToken}`)
    if (latestToken === 3 && !isKilled) {
      isKilled = true
      return program.kill('SIGKILL')
    }
    const respond = (): void => {
      latestToken += 1
      remainingTurns = TURNS_PER_LOGIN
      response.end(JSON.stringify({ access: `a${latestToken}`, refresh: `r${latestToken}` }))
    }
    if (latestToken !== 5) return respond()
    program.kill('SIGSTOP')
    setTimeout(() => {
      program.kill('SIGCONT')
      respond()
    }, 1000)
  })
  await once(provider.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => {
    provider.close()
    provider.closeAllConnections()
  })

  const configDir = `${host.home}/.my-agent`
  mkdirSync(configDir)
  host
    .writeFile('.my-agent/login.json', '{ "access": "a1", "refresh": "r1" }')
    .writeFile('.my-agent/settings.json', '{}')
  host.compile(readFileSync('examples/coding-agent.ts', 'utf8'))
  const { port } = provider.address() as AddressInfo
  for (let copy = 0; copy < COPY_COUNT; copy += 1) {
    const checkout = `checkout-${copy % 3}`
    mkdirSync(`${host.home}/${checkout}`, { recursive: true })
    // The programs of one project have locks of their own, which are none of the tool's business.
    const env = copy % 3 === 0 ? { HOLDFAST_URL: 'file:./.locks' } : {}
    const line = `cd ${checkout} && exec node ../program.mjs http://127.0.0.1:${port}/${copy} ${TURN_COUNT}`
    programs.push(host.start(['/bin/sh', '-c', line], env))
  }
  const results = await Promise.all(programs.map(({ ended: results }) => results))
  expect(misused).toEqual([])
  expect(results.filter(({ code }) => code === null)).toHaveLength(1)
  expect(results.map(({ stderr }) => stderr).join('')).toBe('')
  const { turns } = JSON.parse(readFileSync(`${configDir}/settings.json`, 'utf8')) as {
    turns: number
  }
  expect(turns).toBeGreaterThanOrEqual((COPY_COUNT - 1) * TURN_COUNT)
})

test('a copy that gets SIGTERM during a refresh saves the new login', async () => {
  const host = new Host('laptop')
  const next = JSON.stringify({ access: 'a2', refresh: 'r2' })
  const provider = createServer(({ url, headers }, response) => {
    if (url === '/turn')
      return void response.writeHead(headers.authorization === 'a2' ? 200 : 401).end()
    program.kill('SIGTERM')
    response.end(next)
  })
  await once(provider.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => provider.close().closeAllConnections())
  mkdirSync(`${host.home}/.my-agent`)
  host
    .writeFile('.my-agent/login.json', '{ "access": "a1", "refresh": "r1" }')
    .writeFile('.my-agent/settings.json', '{}')
    .compile(readFileSync('examples/coding-agent.ts', 'utf8'))
  const { port } = provider.address() as AddressInfo
  const program = host.sh(`node program.mjs http://127.0.0.1:${port} 1`)
  await program.ended
  expect(readFileSync(`${host.home}/.my-agent/login.json`, 'utf8')).toBe(next)
})
