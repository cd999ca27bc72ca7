import { generateKeyPairSync } from 'node:crypto'
import { mkdtempSync, rmSync, truncateSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { rootCertificates } from 'node:tls'
import { afterAll, expect, test } from 'vitest'
import {
  type CredentialKind,
  readCredentialFile,
} from '../../src/backend-kit/read-credential-file.ts'

const directory = mkdtempSync(join(tmpdir(), 'holdfast-credentials-'))
afterAll(() => rmSync(directory, { recursive: true }))

const { privateKey } = generateKeyPairSync('ed25519')
const exportKey = (encryption = {}): string =>
  privateKey.export({ type: 'pkcs8', format: 'pem', ...encryption }).trim()
const CERTIFICATE = rootCertificates[0]!
const SAMPLES = Object.entries({
  ca: rootCertificates.join('\n'),
  cert: CERTIFICATE,
  key: exportKey(),
  crl: '-----BEGIN X509 CRL-----\nMIIB\n-----END X509 CRL-----',
  token: 'abc.DEF-123',
}) as [CredentialKind, string][]

let fileCount = 0
function save(content: string | Buffer): string {
  const path = join(directory, String((fileCount += 1)))
  writeFileSync(path, content)
  return path
}

function expectRefusal(kind: CredentialKind, path: string, cause: string): void {
  expect(() => readCredentialFile('etcd', kind, path)).toThrow(
    expect.objectContaining({
      code: 'INVALID_CONFIG',
      message: expect.stringContaining(`${path} ${cause}`),
    }),
  )
}

test.each(SAMPLES)('a BOM and a final line break do not change a %s', (kind, text) => {
  for (const saved of [text, `${text}\n`, `\uFEFF${text}\r\n`])
    expect(readCredentialFile('etcd', kind, save(saved))).toBe(text)
})

test.each(SAMPLES)('a %s that is missing, empty or UTF-16 is named', (kind, text) => {
  expectRefusal(kind, join(directory, 'absent'), 'does not exist')
  expectRefusal(kind, save('\n'), 'is empty')
  const wide = Buffer.from(`\uFEFF${text}`, 'utf16le')
  expectRefusal(kind, save(wide), 'cannot be parsed; it must be UTF-8')
})

test('a file with other content is refused, and not quoted', () => {
  const path = save(exportKey())
  expect(() => readCredentialFile('etcd', 'ca', path)).toThrow(
    new RegExp(`^etcd: the CA file \\S+ cannot be parsed; .* a certificate in PEM format$`),
  )
  expectRefusal('key', save(CERTIFICATE), 'cannot be parsed')
  expectRefusal('ca', save(CERTIFICATE.slice(0, 300)), 'cannot be parsed')
})

test('an encrypted key needs its passphrase', () => {
  const key = exportKey({ cipher: 'aes-128-cbc', passphrase: 'tulip' })
  const path = save(key)
  expect(readCredentialFile('mysql', 'key', path, 'tulip')).toBe(key)
  for (const passphrase of [undefined, 'rose'])
    expect(() => readCredentialFile('mysql', 'key', path, passphrase)).toThrow('passphrase')
})

test('a directory and a huge file are refused without being read', () => {
  expectRefusal('ca', directory, 'is not a regular file')
  const path = save('')
  truncateSync(path, 2 ** 24 + 1)
  expectRefusal('ca', path, 'has 16777217 bytes; the limit is 16 MiB')
})

test.each([
  ['PEM', exportKey()],
  ['base64', btoa(exportKey())],
  ['a JSON Web Token', `${btoa('{"alg":"RS256","kid":"1"}')}.e30.secret`],
  ['a very long text', 'x'.repeat(5000)],
])('a credential as %s in place of its path is not quoted', (_form, text) => {
  expect(() => readCredentialFile('etcd', 'key', text)).toThrow(
    /^etcd: a certificate, a key or a token is given as text; give the path of its file$/,
  )
})
