import { getErrorMessage } from '../../errors/error-info.ts'

/** The part of a driver's socket that is used here. */
export interface DriverSocket {
  emit(event: string, ...args: unknown[]): boolean
  destroy?(error?: Error): unknown
}

/**
 * Makes a reply that a driver cannot parse fail its connection. `pg`, mysql2 and ioredis 5 throw
 * from their `data` listener instead, which would crash the process.
 *
 * @param socket - A socket of holdfast's own connection, never of the application's.
 */
export function catchParserErrors(socket: DriverSocket): void {
  const emit = socket.emit.bind(socket)
  socket.emit = (event, ...args) => {
    try {
      return emit(event, ...args)
    } catch (cause) {
      if (event !== 'data') throw cause
      failConnection(socket, cause)
      return true
    }
  }
}

function failConnection(socket: DriverSocket, cause: unknown): void {
  const message = `the driver cannot parse a reply (${getErrorMessage(cause)}); check the server and any proxy in front of it`
  socket.destroy?.(new Error(message, { cause }))
}
