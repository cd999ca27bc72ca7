/**
 * The registers that workers access under their locks: a fenced and an unfenced one for each name.
 * They live in the test's process, which no fault affects, and are served over a socket.
 */

import { once } from 'node:events'
import { createServer, type Server, type Socket } from 'node:net'
import { basename } from 'node:path'
import { createInterface } from 'node:readline'
import { hostNow } from '../../harness/clocks/host-clock.ts'
import { type Event, MemoryRecorder } from '../../harness/history/history.ts'
import { Register } from '../../harness/history/register.ts'
import type { RegisterRequest, RegisterReply } from './register-client.ts'

interface Pair {
  /** Rejects stale holders. */
  readonly fenced: Register
  /** Unfenced. Shows which updates would be lost without fencing tokens. */
  readonly open: Register
}

export class RegisterServer {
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
  static async start(path: string): Promise<RegisterServer> {
    const registers = new RegisterServer(path)
    registers.#server.listen(path)
    await once(registers.#server, 'listening')
    return registers
  }

  get events(): readonly Event[] {
    return this.#recorder.events
  }

  /** The names of the registers that check fencing tokens. */
  get fencedRegisters(): ReadonlySet<string> {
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
      socket.write(`${JSON.stringify(this.#handle(JSON.parse(line) as RegisterRequest))}\n`)
    })
    // A worker that is killed before reading its reply resets the connection, and `readline`
    // re-emits that error.
    lines.on('error', () => {})
  }

  #handle({ name, accessor, bases, stale }: RegisterRequest): RegisterReply {
    const { fenced, open } = this.of(name)
    const first = access(fenced, accessor, bases?.[0])
    return [first, stale ? { accepted: false, version: 0 } : access(open, accessor, bases?.[1])]
  }
}

/** Reads the register or, if `base` is set, writes a value that was derived from that version. */
function access(
  register: Register,
  accessor: RegisterRequest['accessor'],
  base: number | undefined,
): RegisterReply[number] {
  if (base === undefined) return register.read(accessor)
  return { accepted: register.write(accessor, base), version: base }
}
