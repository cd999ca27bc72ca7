/** No error, no cause of an error and no output of the command line contains a password. */

import { inspect } from 'node:util'
import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { connect } from '../harness/connect.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { CliProcess } from '../harness/helpers/cli.ts'
import { RedisServer } from '../harness/servers/redis.ts'

/** Capital letters that no message contains, and all characters that mean something in a URL. */
const PASSWORD_PARTS = [
  ...'Q J X ZQ QX @ : / ? # & = % %40 %zz , [ ] \\'.split(' '),
  ' ',
  '\n',
  "'",
]
const password = fc
  .array(fc.constantFrom(...PASSWORD_PARTS), { minLength: 4, maxLength: 14 })
  .map((parts) => parts.join(''))
  .filter((text) => getSecretFragments(text).length > 0)

/** No server listens on port 1. */
const HOST = '127.0.0.1:1'
const MANY_HOSTS = '127.0.0.1:1,127.0.0.2:1,127.0.0.3:1'
const SUFFIX_BY_SCHEME: Readonly<Record<string, string>> = {
  redis: HOST,
  rediss: `${HOST}/1`,
  valkey: `${HOST}/x`,
  'redis+unix': '/run/nobody.sock',
  'redis+sentinel': `${HOST}/main/0`,
  'redis+cluster': MANY_HOSTS,
  etcd: MANY_HOSTS,
  etcds: HOST,
  memory: HOST,
  postgres: HOST,
}

/**
 * URLs as people type them who do not know percent-encoding. Often other parts of the URL are
 * wrong, too.
 */
const url = fc
  .record({
    scheme: fc.constantFrom(...Object.keys(SUFFIX_BY_SCHEME)),
    slashes: fc.constantFrom('//', '//', '//', '//', '/', '', '///'),
    user: fc.constantFrom('', 'app'),
    separator: fc.constantFrom('@', '@', '@', '@', '@@'),
    suffix: fc.constantFrom(undefined, undefined, undefined, '', ':', 'h:port', '/', '?x=1'),
  })
  .map(({ scheme, slashes, user, separator, suffix }) => {
    return (secret: string): string =>
      `${scheme}:${slashes}${user}:${secret}${separator}${suffix ?? SUFFIX_BY_SCHEME[scheme]}`
  })

/**
 * The parts of a password that no text may contain: four characters, at least one of them a letter.
 */
function getSecretFragments(secret: string): string[] {
  const parts = Array.from({ length: Math.max(0, secret.length - 3) }, (_, index) =>
    secret.slice(index, index + 4),
  )
  return parts.filter((part) => /[QJXZ]/.test(part))
}

function expectNoSecret(text: string, secret: string): void {
  for (const part of getSecretFragments(secret)) expect(text).not.toContain(part)
}

/** The error as a program prints it that did not expect it, with all causes and properties. */
async function getErrorOutput(target: string): Promise<string> {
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
  const property = fc.property(url, password, async (formatUrl, secret) => {
    const text = await getErrorOutput(formatUrl(secret))
    expect(text).not.toBe('')
    expectNoSecret(text, secret)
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
    const text = await getErrorOutput(target)
    expect(text).toContain('Error')
    expectNoSecret(text, 'QJXZQJXZ')
  }
})

const MALFORMED_URL = 'redis://:QJ@XZ/QJXZQJXZ@127.0.0.1:1'
test.each([
  ['doctor', '--url', MALFORMED_URL],
  ['run', '--url', MALFORMED_URL, 'job', '--', 'true'],
  [`--${MALFORMED_URL}`],
])('the command line prints no password: %s %s', async (...args) => {
  const { code, stdout, stderr } = await new CliProcess(args).ended
  expect(code).not.toBe(0)
  expect(stdout + stderr).not.toBe('')
  expectNoSecret(stdout + stderr, 'QJXZQJXZ')
})
