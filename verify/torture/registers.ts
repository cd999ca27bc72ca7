/**
 * The registers that workers access under their locks: a fenced and an unfenced one for each name.
 * They live in the trial's process, which no fault affects, and are served over a socket.
 */
import { once } from 'node:events'
import type { Server, Socket } from 'node:net'
import { createServer } from 'node:net'
import { basename } from 'node:path'
import { createInterface } from 'node:readline'
import type { Event } from '../../harness/history/history.ts'
import { MemoryRecorder } from '../../harness/history/history.ts'
import { Register } from '../../harness/history/register.ts'
import { hostNow } from '../../harness/clocks/host-clock.ts'
import type { Visit, Visited } from './visits.ts'

interface Pair {
  /** Rejects stale holders. */
  readonly fenced: Register
  /** Unfenced. Shows which updates would be lost without fencing tokens. */
  readonly open: Register
}

export class Registers {
  /** The socket on which workers reach them. */
  readonly path: string
  readonly #pairs = new Map<string, Pair>()
  readonly #recorder = new MemoryRecorder(hostNow)
  readonly #server: Server
  readonly #sockets = new Set<Socket>()

  private constructor(path: string) {
    this.path = path
    this.#server = createServer((socket) => this.#serve(socket))
  }

  /** @param path - The path for a new Unix socket. */
  static async start(path: string): Promise<Registers> {
    const registers = new Registers(path)
    registers.#server.listen(path)
    await once(registers.#server, 'listening')
    return registers
  }

  get events(): readonly Event[] {
    return this.#recorder.events
  }

  /** The names of the registers that check fencing tokens. */
  get guarded(): ReadonlySet<string> {
    return new Set([...this.#pairs.values()].map(({ fenced }) => fenced.name))
  }

  /** The two registers of this name. */
  of(name: string): Pair {
    let pair = this.#pairs.get(name)
    if (!pair) {
      pair = {
        fenced: new Register(`${basename(name)} fenced`, true, this.#recorder),
        open: new Register(`${basename(name)} open`, false, this.#recorder),
      }
      this.#pairs.set(name, pair)
    }
    return pair
  }

  async end(): Promise<void> {
    for (const socket of this.#sockets) socket.destroy()
    this.#server.close()
    await once(this.#server, 'close')
  }

  #serve(socket: Socket): void {
    this.#sockets.add(socket)
    socket.on('close', () => this.#sockets.delete(socket)).on('error', () => {})
    const lines = createInterface({ input: socket })
    lines.on('line', (line) => {
      socket.write(`${JSON.stringify(this.#admit(JSON.parse(line) as Visit))}\n`)
    })
    // A worker that is killed before reading its reply resets the connection, and `readline`
    // re-emits that error.
    lines.on('error', () => {})
  }

  #admit({ name, visitor, bases, stale }: Visit): Visited {
    const { fenced, open } = this.of(name)
    const first = visit(fenced, visitor, bases?.[0])
    return [first, stale ? { accepted: false, version: 0 } : visit(open, visitor, bases?.[1])]
  }
}

/** Reads the register or, if `base` is set, writes a value that was derived from that version. */
function visit(
  register: Register,
  visitor: Visit['visitor'],
  base: number | undefined,
): Visited[number] {
  if (base === undefined) return register.read(visitor)
  return { accepted: register.write(visitor, base), version: base }
}
