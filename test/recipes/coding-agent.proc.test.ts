/** The coding agent of `examples/`, on one laptop: ten copies in three checkouts. */
import { once } from 'node:events'
import { mkdirSync, readFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { expect, onTestFinished, test } from 'vitest'
import type { Program } from './helpers/host.ts'
import { Host } from './helpers/host.ts'

const COPIES = 10
const TURNS = 10
/** A login is good for this many turns. */
const GOOD_FOR = 7

test('ten copies, one of them killed and one frozen: each refresh token is used once, and each turn is counted', async () => {
  const host = new Host('laptop')
  const programs: Program[] = []
  let latest = 1
  let left = GOOD_FOR
  const misused: string[] = []
  let isKilled = false

  /** Each copy has its own path, so the provider knows which one asks. */
  const provider = createServer(({ url, headers }, response) => {
    const [, copy, what] = url!.split('/')
    const program = programs[Number(copy)]!
    const token = headers.authorization
    if (what === 'turn') {
      const isGood = token === `a${latest}` && left > 0
      if (isGood) left -= 1
      return void response.writeHead(isGood ? 200 : 401).end()
    }
    if (token !== `r${latest}`) misused.push(`${token} after r${latest}`)
    if (latest === 3 && !isKilled) {
      isKilled = true
      return program.kill('SIGKILL')
    }
    const answer = (): void => {
      latest += 1
      left = GOOD_FOR
      response.end(JSON.stringify({ access: `a${latest}`, refresh: `r${latest}` }))
    }
    if (latest !== 5) return answer()
    program.kill('SIGSTOP')
    setTimeout(() => {
      program.kill('SIGCONT')
      answer()
    }, 1000)
  })
  await once(provider.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => {
    provider.close()
    provider.closeAllConnections()
  })

  const own = `${host.home}/.my-agent`
  mkdirSync(own)
  host
    .writeFile('.my-agent/login.json', '{ "access": "a1", "refresh": "r1" }')
    .writeFile('.my-agent/settings.json', '{}')
  host.compile(readFileSync('examples/coding-agent.ts', 'utf8'))
  const { port } = provider.address() as AddressInfo
  for (let copy = 0; copy < COPIES; copy += 1) {
    const checkout = `checkout-${copy % 3}`
    mkdirSync(`${host.home}/${checkout}`, { recursive: true })
    // The programs of one project have locks of their own, which are none of the tool's business.
    const env = copy % 3 === 0 ? { HOLDFAST_URL: 'file:./.locks' } : {}
    const line = `cd ${checkout} && exec node ../program.mjs http://127.0.0.1:${port}/${copy} ${TURNS}`
    programs.push(host.start(['/bin/sh', '-c', line], env))
  }
  const ended = await Promise.all(programs.map(({ ended }) => ended))
  expect(misused).toEqual([])
  expect(ended.filter(({ code }) => code === null)).toHaveLength(1)
  expect(ended.map(({ stderr }) => stderr).join('')).toBe('')
  const { turns } = JSON.parse(readFileSync(`${own}/settings.json`, 'utf8')) as { turns: number }
  expect(turns).toBeGreaterThanOrEqual((COPIES - 1) * TURNS)
})
