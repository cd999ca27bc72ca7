/** Creates a test certificate authority, a server certificate and a client certificate. */

import { execFile } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'

/**
 * Generating RSA keys can take many seconds. It must not block the event loop, because concurrent
 * tests would lose their leases.
 *
 * @param directory - Receives `ca.crt`, `server.crt`, `server.key`, `client.crt` and `client.key`.
 * @param days - The validity of both certificates. With `0`, they have expired on return.
 */
export async function createCertificates(
  directory: string,
  name = 'IP:127.0.0.1',
  days = 2,
): Promise<void> {
  const openssl = (...args: string[]): Promise<unknown> =>
    promisify(execFile)('openssl', args, { cwd: directory })
  // Old servers support only RSA keys.
  const key = ['-newkey', 'rsa:2048', '-nodes']
  await openssl(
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
    await openssl(
      'req',
      ...key,
      '-subj',
      `/CN=${owner}`,
      '-keyout',
      `${owner}.key`,
      '-out',
      `${owner}.csr`,
    )
    await openssl('x509', '-req', '-in', `${owner}.csr`, ...signed, '-out', `${owner}.crt`)
  }
  // OpenSSL 3.6 rejects a negative validity, and a certificate is still valid in its last second.
  if (days === 0) await sleep(1100)
}
