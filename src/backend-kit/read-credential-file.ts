/** Reads the certificates, keys and tokens of all backends. */

import { getErrorCode } from '../errors/error-info.ts'
import { BackendError } from '../errors/errors.ts'
import { escapeControlChars } from '../util/escape.ts'

/** A system's bundle of all public CAs has about 200 kB. */
export const MAX_FILE_BYTES: number = 16 * 1024 * 1024
const MAX_PATH_LENGTH = 4096
/** The start of a PEM block, of PEM or DER in base64, or of a JSON Web Token. */
const CREDENTIAL_TEXT_PATTERN = /-----BEGIN|LS0tLS1CRUdJTi|MII[A-Za-z\d+]{20}|eyJ[\w-]{20}/

interface Format {
  readonly noun: string
  /** What the file must contain. */
  readonly expected: string
  /** Returns `false`, or throws, if the text has another format. */
  readonly accepts: (text: string, passphrase: string | undefined) => boolean
}

const CERTIFICATE = {
  expected: 'a certificate in PEM format',
  accepts: (text: string) =>
    Boolean(new (process.getBuiltinModule('node:crypto').X509Certificate)(text)),
}

/** Apart from `token`, these are the names of Node's TLS options. */
export type CredentialKind = 'ca' | 'cert' | 'key' | 'crl' | 'token'

const FORMATS: Readonly<Record<CredentialKind, Format>> = {
  ca: { noun: 'CA file', ...CERTIFICATE },
  cert: { noun: 'client certificate', ...CERTIFICATE },
  key: {
    noun: 'key file',
    expected: 'a private key in PEM format that needs no passphrase, or has the given one',
    accepts: (key, passphrase = '') =>
      Boolean(process.getBuiltinModule('node:crypto').createPrivateKey({ key, passphrase })),
  },
  crl: {
    noun: 'CRL file',
    expected: 'a revocation list in PEM format',
    accepts: (text) => text.includes('-----BEGIN X509 CRL-----'),
  },
  token: {
    noun: 'token file',
    expected: 'one token',
    accepts: (text) => /^[ -~]+$/.test(text),
  },
}

const PROBLEMS_BY_CODE: ReadonlyMap<unknown, string> = new Map([
  ['ENOENT', 'does not exist; check the path, and that it is mounted'],
  ['EACCES', 'may not be read by this user; check its owner and its mode'],
])

/**
 * Returns the text of a file, without a byte order mark and surrounding whitespace. Without these
 * checks, Node would ignore a CA file that it cannot parse, and then blame the server.
 *
 * @param backend - The start of the error message, such as `etcd`.
 * @param passphrase - That of an encrypted key.
 * @throws BackendError `INVALID_CONFIG`, which names the file, and never quotes its content.
 */
export function readCredentialFile(
  backend: string,
  kind: CredentialKind,
  path: string,
  passphrase?: string,
): string {
  const { noun, expected, accepts } = FORMATS[kind]
  checkCredentialPath(backend, path)
  const refuse = (problem: string): Error =>
    new BackendError(
      'INVALID_CONFIG',
      `${backend}: the ${noun} ${escapeControlChars(path)} ${problem}`,
    )
  const { readFileSync, statSync } = process.getBuiltinModule('node:fs')
  let text: string
  try {
    const stats = statSync(path)
    // A pipe would block the process, and a device may never end.
    if (!stats.isFile()) throw refuse('is not a regular file; give the path of one')
    if (stats.size > MAX_FILE_BYTES) throw refuse(`has ${stats.size} bytes; the limit is 16 MiB`)
    text = new TextDecoder().decode(readFileSync(path)).trim()
  } catch (error) {
    if (error instanceof BackendError) throw error
    const code = getErrorCode(error)
    throw refuse(PROBLEMS_BY_CODE.get(code) ?? `cannot be read (${code})`)
  }
  if (text === '') throw refuse(`is empty; it must contain ${expected}`)
  try {
    if (accepts(text, passphrase)) return text
  } catch {
    // OpenSSL's own message, such as "no start line", names no cause that a user knows.
  }
  throw refuse(`cannot be parsed; it must be UTF-8 text, and contain ${expected}`)
}

/** Refuses a credential in place of its path. The error for the missing file would quote it. */
export function checkCredentialPath(backend: string, path: string): void {
  if (path.length > MAX_PATH_LENGTH || CREDENTIAL_TEXT_PATTERN.test(path))
    throw new BackendError(
      'INVALID_CONFIG',
      `${backend}: a certificate, a key or a token is given as text; give the path of its file`,
    )
}
