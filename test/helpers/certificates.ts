/** Makes a certificate authority for a test, and signs two certificates: one for a server with one name, and one for a client. */
import { execFileSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'

/**
 * @param directory gets `ca.crt`, `server.crt`, `server.key`, `client.crt`, `client.key`
 * @param days how long the two are valid. `-1`: they expired yesterday
 */
export function certify(directory: string, name = 'IP:127.0.0.1', days = 2): void {
  const openssl = (...words: string[]): unknown =>
    execFileSync('openssl', words, { cwd: directory, stdio: 'pipe' })
  // Old servers know no other keys.
  const key = ['-newkey', 'rsa:2048', '-nodes']
  openssl(
    'req',
    '-x509',
    ...key,
    '-days',
    '2',
    '-subj',
    '/CN=holdfast tests',
    '-keyout',
    'ca.key',
    '-out',
    'ca.crt',
  )
  writeFileSync(join(directory, 'names'), `subjectAltName=${name}`)
  const signed = [
    '-CA',
    'ca.crt',
    '-CAkey',
    'ca.key',
    '-CAcreateserial',
    '-days',
    `${days}`,
    '-extfile',
    'names',
  ]
  for (const owner of ['server', 'client']) {
    openssl(
      'req',
      ...key,
      '-subj',
      `/CN=${owner}`,
      '-keyout',
      `${owner}.key`,
      '-out',
      `${owner}.csr`,
    )
    openssl('x509', '-req', '-in', `${owner}.csr`, ...signed, '-out', `${owner}.crt`)
  }
}
