/** Creates a test certificate authority, a server certificate and a client certificate. */
import { execFileSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'

/**
 * @param directory - Receives `ca.crt`, `server.crt`, `server.key`, `client.crt` and `client.key`.
 * @param days - The validity of both certificates. With `-1`, they expired yesterday.
 */
export function certify(directory: string, name = 'IP:127.0.0.1', days = 2): void {
  const openssl = (...words: string[]): unknown =>
    execFileSync('openssl', words, { cwd: directory, stdio: 'pipe' })
  // Old servers support only RSA keys.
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
