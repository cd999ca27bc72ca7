import { readCredentialFile } from '../../backend-kit/read-credential-file.ts'

/** The URL parameter for each TLS option, in lowercase, because the driver ignores their case. */
const FILE_PARAMETERS = [
  ['ca', 'tlscafile'],
  ['cert', 'tlscertificatekeyfile'],
  ['key', 'tlscertificatekeyfile'],
  ['crl', 'tlscrlfile'],
] as const

/** Returns the contents of a URL's certificate files, as options that the driver prefers to them. */
export function readTlsFiles(url: string): object {
  const query = new URLSearchParams(url.replace(/^[^?]*/, ''))
  const parameters = new Map([...query].map(([name, value]) => [name.toLowerCase(), value]))
  if ((parameters.get('tls') ?? parameters.get('ssl')) === 'false') return {}
  const passphrase = parameters.get('tlscertificatekeyfilepassword')
  return Object.fromEntries(
    FILE_PARAMETERS.flatMap(([option, name]) => {
      const path = parameters.get(name)
      return path ? [[option, readCredentialFile('mongodb', option, path, passphrase)]] : []
    }),
  )
}
