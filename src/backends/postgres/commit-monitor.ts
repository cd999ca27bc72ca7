/**
 * Observes the messages of a PostgreSQL connection to learn whether a statement has committed.
 *
 * In the extended query protocol, `CommandComplete` precedes the implicit commit, which can still
 * fail or wait for a standby. Only `ReadyForQuery` follows it. postgres.js up to 3.4.7 resolves a
 * query at `CommandComplete`, and drops a later error.
 *
 * @see https://www.postgresql.org/docs/current/protocol-message-formats.html
 */
const COMMAND_COMPLETE = 'C'.charCodeAt(0)
const ERROR_RESPONSE = 'E'.charCodeAt(0)
const READY_FOR_QUERY = 'Z'.charCodeAt(0)
/** A message starts with its type and a 32-bit length that excludes the type. */
const HEADER_BYTES = 5

export class CommitMonitor {
  #buffered: Buffer = Buffer.alloc(0)
  /** Resolves when the last completed statement has committed, or with the commit's error. */
  #commitOutcome: Promise<Error | undefined> = Promise.resolve(undefined)
  #resolveCommit: (error: Error | undefined) => void = () => {}

  /** Consumes bytes from the server. It must see them before the driver does. */
  handleServerData(chunk: Buffer): void {
    let bytes = this.#buffered.length === 0 ? chunk : Buffer.concat([this.#buffered, chunk])
    while (bytes.length >= HEADER_BYTES) {
      const end = 1 + bytes.readUInt32BE(1)
      if (bytes.length < end) break
      if (bytes[0] === COMMAND_COMPLETE)
        this.#commitOutcome = new Promise((resolve) => (this.#resolveCommit = resolve))
      else if (bytes[0] === ERROR_RESPONSE)
        this.#resolveCommit(parseErrorResponse(bytes.toString('utf8', HEADER_BYTES, end)))
      else if (bytes[0] === READY_FOR_QUERY) this.#resolveCommit(undefined)
      bytes = bytes.subarray(end)
    }
    this.#buffered = bytes
  }

  /**
   * Waits for the commit of the last completed statement. Only one statement may be in flight.
   *
   * @throws Error with the SQLSTATE as its `code`, if the commit failed
   */
  async waitForCommit(): Promise<void> {
    const error = await this.#commitOutcome
    if (error) throw error
  }
}

function parseErrorResponse(body: string): Error {
  const fields = new Map(body.split('\0').map((field) => [field[0], field.slice(1)]))
  return Object.assign(new Error(fields.get('M')), { code: fields.get('C') })
}
