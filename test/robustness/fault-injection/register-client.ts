/** The client of the registers in `register-server.ts`. */

import { once } from 'node:events'
import { connect, type Socket } from 'node:net'
import { createInterface } from 'node:readline'
import type { Accessor } from '../../harness/history/register.ts'

export interface RegisterRequest {
  readonly name: string
  readonly accessor: Accessor
  /** For a write: the versions previously read from the fenced and the unfenced register. */
  readonly bases?: readonly [number, number]
  /** Marks a deliberately stale access, which skips the unfenced register. */
  readonly stale?: boolean
}

interface AccessResult {
  readonly accepted: boolean
  readonly version: number
}

/** The replies of the fenced and the unfenced register. */
export type RegisterReply = readonly [fenced: AccessResult, open: AccessResult]

export class RegisterClient {
  readonly #socket: Socket
  readonly #waiting: ((reply: RegisterReply) => void)[] = []

  private constructor(socket: Socket) {
    this.#socket = socket
    createInterface({ input: socket }).on('line', (line) =>
      this.#waiting.shift()?.(JSON.parse(line) as RegisterReply),
    )
  }

  static async open(path: string): Promise<RegisterClient> {
    const socket = connect(path)
    await once(socket, 'connect')
    return new RegisterClient(socket)
  }

  read(name: string, accessor: Accessor): Promise<RegisterReply> {
    return this.#send({ name, accessor })
  }

  write(name: string, accessor: Accessor, [fenced, open]: RegisterReply): Promise<RegisterReply> {
    return this.#send({ name, accessor, bases: [fenced.version, open.version] })
  }

  /** Reads like a paused holder whose lease has ended. The fenced register must reject it. */
  readStale(name: string, accessor: Accessor): Promise<RegisterReply> {
    return this.#send({ name, accessor, stale: true })
  }

  writeStale(name: string, accessor: Accessor, version: number): Promise<RegisterReply> {
    return this.#send({ name, accessor, bases: [version, 0], stale: true })
  }

  end(): void {
    this.#socket.destroy()
  }

  #send(request: RegisterRequest): Promise<RegisterReply> {
    this.#socket.write(`${JSON.stringify(request)}\n`)
    return new Promise((resolve) => void this.#waiting.push(resolve))
  }
}
