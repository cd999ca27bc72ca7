/** States that pass, but take too long to bring about on a real server. */

import { expect, test } from 'vitest'
import { isServerError, toPostgresBackendError } from '../../../src/backends/postgres/errors.ts'

const createError = (code: string, message: string): Error =>
  Object.assign(new Error(message), { code })

test.for([
  ['54000', 'database is not accepting commands to avoid wraparound data loss in database "shop"'],
  ['54000', 'multixact "members" limit exceeded'],
  ['54000', 'too many notifications in the NOTIFY queue'],
  ['72000', 'snapshot too old'],
  ['25P03', 'a translated message'],
  ['25P04', 'a translated message'],
  [
    '08P01',
    'server login has been failing, cached error: password authentication failed for user "app" (server_login_retry)',
  ],
] as const)('%s "%s" is temporary', ([code, message]) => {
  expect(toPostgresBackendError(createError(code, message)).code).toBe('UNAVAILABLE')
})

test.for([
  ['54000', 'index row size 4000 exceeds btree version 4 maximum 2704', 'UNKNOWN'],
  ['08P01', 'password authentication failed', 'PERMISSION_DENIED'],
  ['0A000', 'this feature is not supported', 'INVALID_CONFIG'],
] as const)('%s "%s" is permanent', ([code, message, expected]) => {
  expect(toPostgresBackendError(createError(code, message)).code).toBe(expected)
})

test.for(['25P03', '25P04', '40003'])(
  'a statement that ends with %s may have committed',
  (code) => {
    expect(isServerError(createError(code, 'the session has ended'))).toBe(false)
  },
)
