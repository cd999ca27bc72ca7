import { generateKeyPairSync } from 'node:crypto'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { rootCertificates } from 'node:tls'
import { expect, onTestFinished, test } from 'vitest'
import { parseEtcdUrl } from '../../../src/backends/etcd/url.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'

test.each([
  ['etcd://a', ['http://a:2379']],
  ['etcd://a:1,b,[::1]:3', ['http://a:1', 'http://b:2379', 'http://[::1]:3']],
  ['etcds://a/', ['https://a:2379']],
])('%s names members', (url, endpoints) => {
  expect(parseEtcdUrl(url).endpoints).toEqual(endpoints)
})

test('credentials and certificate files are parsed', () => {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-url-'))
  onTestFinished(() => rmSync(directory, { recursive: true, force: true }))
  const [ca, cert, newCert] = rootCertificates
  const { privateKey } = generateKeyPairSync('ed25519')
  const key = privateKey.export({ type: 'pkcs8', format: 'pem' }).trim()
  for (const [name, text] of Object.entries({ ca, cert, key }))
    writeFileSync(join(directory, name), text!)
  const files = ['ca', 'cert', 'key']
    .map((name) => `${name}=${encodeURIComponent(join(directory, name))}`)
    .join('&')
  const options = parseEtcdUrl(`etcds://us%40er:p%3Ass@a?${files}`)
  expect(options).toMatchObject({ endpoints: ['https://a:2379'], user: 'us@er', password: 'p:ss' })
  const readTlsOptions = options.readTlsOptions as () => unknown
  const expected = { rejectUnauthorized: true, ca, cert, key }
  expect(readTlsOptions()).toEqual(expected)
  // A certificate is replaced before it expires.
  writeFileSync(join(directory, 'cert'), newCert!)
  expect(readTlsOptions()).toEqual({ ...expected, cert: newCert })
})

test.each([
  ['etcd:', 'not an etcd URL'],
  ['etcd://', 'no list of hosts'],
  ['etcd://a,,b', 'no list of hosts'],
  ['etcd://a:port', 'no list of hosts'],
  ['etcd://a/b', 'has no path'],
  ['etcd://user@a', 'use user:password@'],
  ['etcd://:secret@a', 'use user:password@'],
  ['etcd://u:p%zz@a', 'not percent-encoded'],
  ['etcd://a?replicas=1', 'it takes only ?ca=ca.crt&cert=me.crt'],
  ['etcds://a?ca=a&ca=b', 'ca is given twice'],
  ['etcd://a?ca=ca.crt', 'use etcds://'],
  ['etcd://a?sslmode=require', 'use etcds://'],
  ['etcd://a?servername=b', 'use etcds://'],
  ['etcds://a?sslmode=disable', 'sslmode must be'],
  ['etcds://a?sslmode=require&ca=ca.crt', 'ca would have no effect'],
  ['etcds://a?insecure-skip-tls-verify=true', '?sslmode=require'],
  ['etcds://a?servername=10.0.0.1', 'not an IP address'],
  ['etcds://a?servername=b:2379', 'without a port'],
  ['etcd://a?keyPrefix=', 'keyPrefix is empty'],
  ['etcd://a?keyPrefix=shop/*', 'only the start of the keys'],
  ['etcd://a?keyPrefix=holdfast/lock/', "inside holdfast's own queues"],
  ['etcd://a?keyPrefix=shop/&lockPrefix=shop/', 'overlaps with the keys under shop/holdfast/'],
  ['etcds://a?cert=me.crt', 'together'],
  ['etcds://a?ca=/no/such/file', 'the CA file /no/such/file does not exist'],
])('%s is refused', (url, reason) => {
  expect(() => connect(url)).toThrow(
    expect.objectContaining({
      code: 'INVALID_CONFIG',
      message: expect.stringContaining(reason) as string,
    }),
  )
})

test('connect reads certificates at once, relative to the current directory', async () => {
  const originalCwd = process.cwd()
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-url-'))
  onTestFinished(() => {
    process.chdir(originalCwd)
    rmSync(directory, { recursive: true, force: true })
  })
  process.chdir(directory)
  writeFileSync('ca.crt', rootCertificates[0]!)
  const locks = closeAfterTest(
    connect('etcds://127.0.0.1:1?ca=./ca.crt', { requestTimeoutMs: 1000 }),
  )
  process.chdir(originalCwd)
  // No server listens there. If the file were read now, the error would be INVALID_CONFIG.
  await expect(locks.tryAcquire('a')).rejects.toMatchObject({
    code: expect.stringMatching(/^UNAVAILABLE$/),
  })
})

test('no message shows a password', () => {
  expect(() => connect('etcd://user:secret@a?nonsense=1')).toThrow(/etcd:\/\/…: unknown parameter/)
  expect(() => connect('etcd://user:secret@a?nonsense=1')).not.toThrow(/secret/)
})

test('lockPrefix and electionPrefix are decoded', () => {
  expect(parseEtcdUrl('etcd://a?lockPrefix=/my%20locks/&electionPrefix=leader:')).toMatchObject({
    lockPrefix: '/my locks/',
    electionPrefix: 'leader:',
  })
})

test.each([
  ['lockPrefix=', 'lockPrefix is empty'],
  ['lockPrefix=/locks', 'use lockPrefix=/locks/'],
  ['electionPrefix=/app/&lockPrefix=/app/', 'overlaps'],
  ['electionPrefix=/app/leaders/&lockPrefix=/app/', 'overlaps'],
  ['lockPrefix=holdfast/', 'overlaps'],
  ['electionPrefix=holdfast/lock/', 'overlaps'],
  ['lockPrefix=holdfast/queue/locks/', 'overlaps'],
])('?%s is rejected', (query, advice) => {
  expect(() => parseEtcdUrl(`etcd://a?${query}`)).toThrow(
    expect.objectContaining({ code: 'INVALID_CONFIG', message: expect.stringContaining(advice) }),
  )
})
