/** No error, no cause of an error and no output of the command line contains a password. */
import { inspect } from 'node:util'
import fc from 'fast-check'
import { expect, test } from 'vitest'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../helpers/cleanup.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { CliProcess } from './helpers/holdfast.ts'

/** Capital letters that no message contains, and all characters that mean something in a URL. */
const SIGNS = [...'Q J X ZQ QX @ : / ? # & = % %40 %zz , [ ] \\'.split(' '), ' ', '\n', "'"]
const password = fc
  .array(fc.constantFrom(...SIGNS), { minLength: 4, maxLength: 14 })
  .map((signs) => signs.join(''))
  .filter((text) => secretsOf(text).length > 0)

/** No server listens on port 1. */
const HOSTS = '127.0.0.1:1'
const MANY = '127.0.0.1:1,127.0.0.2:1,127.0.0.3:1'
const ENDS: Readonly<Record<string, string>> = {
  redis: HOSTS,
  rediss: `${HOSTS}/1`,
  valkey: `${HOSTS}/x`,
  'redis+unix': '/run/nobody.sock',
  'redis+sentinel': `${HOSTS}/main/0`,
  'redis+cluster': MANY,
  etcd: MANY,
  etcds: HOSTS,
  memory: HOSTS,
  postgres: HOSTS,
}

/** URLs as people type them who do not know percent-encoding. Often other parts of the URL are wrong, too. */
const url = fc
  .record({
    scheme: fc.constantFrom(...Object.keys(ENDS)),
    slashes: fc.constantFrom('//', '//', '//', '//', '/', '', '///'),
    user: fc.constantFrom('', 'app'),
    at: fc.constantFrom('@', '@', '@', '@', '@@'),
    end: fc.constantFrom(undefined, undefined, undefined, '', ':', 'h:port', '/', '?x=1'),
  })
  .map(({ scheme, slashes, user, at, end }) => {
    return (secret: string): string =>
      `${scheme}:${slashes}${user}:${secret}${at}${end ?? ENDS[scheme]}`
  })

/** The parts of a password that no text may contain: four characters, at least one of them a letter. */
function secretsOf(secret: string): string[] {
  const parts = Array.from({ length: Math.max(0, secret.length - 3) }, (_, at) =>
    secret.slice(at, at + 4),
  )
  return parts.filter((part) => /[QJXZ]/.test(part))
}

function expectNone(text: string, secret: string): void {
  for (const part of secretsOf(secret)) expect(text).not.toContain(part)
}

/** The error as a program prints it that did not expect it, with all causes and properties. */
async function errorAt(target: string): Promise<string> {
  try {
    const locks = connect(target, { requestTimeoutMs: 200 })
    try {
      await locks.tryAcquire('job')
    } finally {
      void locks.close()
    }
  } catch (error) {
    return inspect(error, { depth: Infinity, showHidden: true })
  }
  return ''
}

test('connect() and what follows show no part of a password, whatever the URL is', async () => {
  const property = fc.asyncProperty(url, password, async (write, secret) => {
    const text = await errorAt(write(secret))
    expect(text).not.toBe('')
    expectNone(text, secret)
  })
  await fc.assert(property, { numRuns: 300 })
})

test('a password that a server refuses is in no cause of the error', async () => {
  const server = closeAfterTest(await RedisServer.start('--requirepass', 'right'))
  const { port } = server
  for (const target of [
    `redis://app:QJXZQJXZ@127.0.0.1:${port}`,
    `redis://:QJXZQJXZ@127.0.0.1:${port}?replicas=1`,
    `redis+cluster://:QJXZQJXZ@127.0.0.1:${port}`,
  ]) {
    const text = await errorAt(target)
    expect(text).toContain('Error')
    expectNone(text, 'QJXZQJXZ')
  }
})

const typed = 'redis://:QJ@XZ/QJXZQJXZ@127.0.0.1:1'
test.each([
  ['doctor', '--url', typed],
  ['run', '--url', typed, 'job', '--', 'true'],
  [`--${typed}`],
])('the command line prints no password: %s %s', async (...words) => {
  const { code, stdout, stderr } = await new CliProcess(words).ended
  expect(code).not.toBe(0)
  expect(stdout + stderr).not.toBe('')
  expectNone(stdout + stderr, 'QJXZQJXZ')
})
