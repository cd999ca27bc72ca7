/** The client of the registers in `registers.ts`. */
import { once } from 'node:events'
import type { Socket } from 'node:net'
import { connect } from 'node:net'
import { createInterface } from 'node:readline'
import type { Accessor } from '../../harness/history/register.ts'

export interface Visit {
  readonly name: string
  readonly visitor: Accessor
  /** For a write: the versions previously read from the fenced and the unfenced register. */
  readonly bases?: readonly [number, number]
  /** Marks a deliberately stale access, which skips the unfenced register. */
  readonly stale?: boolean
}

interface Seen {
  readonly accepted: boolean
  readonly version: number
}

/** The replies of the fenced and the unfenced register. */
export type Visited = readonly [fenced: Seen, open: Seen]

export class Visits {
  readonly #socket: Socket
  readonly #waiting: ((visited: Visited) => void)[] = []

  private constructor(socket: Socket) {
    this.#socket = socket
    createInterface({ input: socket }).on('line', (line) =>
      this.#waiting.shift()?.(JSON.parse(line) as Visited),
    )
  }

  static async open(path: string): Promise<Visits> {
    const socket = connect(path)
    await once(socket, 'connect')
    return new Visits(socket)
  }

  read(name: string, visitor: Accessor): Promise<Visited> {
    return this.#visit({ name, visitor })
  }

  write(name: string, visitor: Accessor, [fenced, open]: Visited): Promise<Visited> {
    return this.#visit({ name, visitor, bases: [fenced.version, open.version] })
  }

  /** Reads like a paused holder whose lease has ended. The fenced register must reject it. */
  readLate(name: string, visitor: Accessor): Promise<Visited> {
    return this.#visit({ name, visitor, stale: true })
  }

  writeLate(name: string, visitor: Accessor, version: number): Promise<Visited> {
    return this.#visit({ name, visitor, bases: [version, 0], stale: true })
  }

  end(): void {
    this.#socket.destroy()
  }

  #visit(visit: Visit): Promise<Visited> {
    this.#socket.write(`${JSON.stringify(visit)}\n`)
    return new Promise((resolve) => void this.#waiting.push(resolve))
  }
}
