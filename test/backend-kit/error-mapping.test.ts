/** The advice for a TLS error follows from OpenSSL's reason, and not from a word in it. */

import { expect, test } from 'vitest'
import { toBackendError } from '../../src/backend-kit/error-mapping.ts'

const mapError = (message: string) =>
  toBackendError('redis', new Error(message), { rules: [], isServerReply: false })

test.each([
  ['self-signed certificate in certificate chain', 'is not trusted'],
  ['self signed certificate', 'is not trusted'],
  ['unable to verify the first certificate', 'is not trusted'],
  ['unable to get local issuer certificate', 'is not trusted'],
  ['error:05800074:x509 certificate routines::key values mismatch', 'do not belong together'],
  ['error:0480006C:PEM routines::no start line', 'cannot be decoded'],
  ['error:1E08010C:DECODER routines::unsupported', 'cannot be decoded'],
  ['error:1C800064:Provider routines::bad decrypt', 'cannot be decoded'],
])('%s: %s', (message, advice) => {
  expect(mapError(message)).toMatchObject({
    code: 'INVALID_CONFIG',
    message: expect.stringContaining(advice),
  })
})

test.each(['certificate revoked', 'error:0A00018F:SSL routines::ee key too small'])(
  '%s is permanent, and gets no guess',
  (message) => {
    expect(mapError(message)).toMatchObject({
      code: 'INVALID_CONFIG',
      message: `redis: ${message}`,
    })
  },
)

test.each([
  'certificate-db',
  'certificate.internal',
  'db.certificate',
  'certificates',
  'certificate',
  'altnames.invalid',
])('a failed lookup of the host %s is not a TLS error', (host) => {
  expect(mapError(`getaddrinfo EAI_AGAIN ${host}`)).toMatchObject({ code: 'UNAVAILABLE' })
})
