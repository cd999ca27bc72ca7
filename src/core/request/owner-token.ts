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
