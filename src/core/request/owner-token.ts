/**
 * Derives the owner token of a detached request from the secret in its public token.
 *
 * The server, and so the traces and slow logs of its driver, only get this hash. A secret from
 * outside cannot be chosen to address a request of another name, an ordinary lease or a job record.
 *
 * @param queueName - The name of the queue, with its type and the client's prefix.
 */
export function deriveOwnerToken(queueName: string, secret: string): string {
  const hash = process.getBuiltinModule('node:crypto').createHash('sha256')
  return hash.update(`detached ${secret} ${queueName}`).digest().toString('base64url', 0, 16)
}

/**
 * Mixes the fencing token into a secret, or back out of it, by XOR. The server finds a lease by its
 * secret alone, so it would otherwise renew or release it for a token with altered digits. This is
 * no signature: it keeps nothing from the owner of the lease.
 */
export function bindSecret(secret: string, fencingToken: bigint): string {
  // Twelve characters are exactly nine bytes.
  const head = Buffer.from(secret.slice(0, 12), 'base64url')
  head.writeBigUInt64BE(head.readBigUInt64BE() ^ fencingToken)
  return head.toString('base64url') + secret.slice(12)
}
