/**
 * A model of a resource that uses fencing tokens to reject stale holders.
 *
 * It stores x, the largest exclusive token seen, and s, the largest token of any mode. An exclusive
 * access needs a token of at least s, and sets both to its token. A shared access needs a token of
 * at least x, and raises s. An old reader may therefore overlap with a newer reader, but nothing is
 * accepted after a newer writer.
 *
 * Reads are fenced too. Fencing only writes would allow a lost update:
 * 1. The new holder reads.
 * 2. The old holder's write arrives, and still has the largest token seen.
 * 3. The new holder writes a value that is based on its stale read.
 *
 * An unfenced register accepts every access, and shows which updates would be lost without fencing.
 * A run in which it loses none proves nothing about fencing.
 */
import type { Access, Recorder } from './history.ts'

/** The hold that accesses the register, and its fencing token. */
export interface Visitor {
  readonly process: string
  readonly hold: string
  readonly fencingToken: number
  readonly mode: 'exclusive' | 'shared'
}

export interface ReadAnswer {
  readonly accepted: boolean
  readonly version: number
}

export class Register {
  readonly name: string
  readonly guarded: boolean
  /** The number of writes that were based on an old version. */
  lostUpdates = 0

  readonly #recorder: Recorder
  #version = 0
  #lastVersion = 0
  #exclusiveFencingToken = 0
  #anyFencingToken = 0

  constructor(name: string, guarded: boolean, recorder: Recorder) {
    this.name = name
    this.guarded = guarded
    this.#recorder = recorder
  }

  read(visitor: Visitor): ReadAnswer {
    const accepted = this.#admit(visitor)
    this.#record(visitor, { does: 'read', accepted })
    return { accepted, version: this.#version }
  }

  /** Writes a value that was derived from version `base`. Returns whether it was accepted. */
  write(visitor: Visitor, base: number): boolean {
    const accepted = this.#admit(visitor)
    const puts = this.#lastVersion + 1
    this.#record(visitor, { does: 'write', accepted, puts, base })
    if (!accepted) return false
    if (base !== this.#version) this.lostUpdates += 1
    this.#lastVersion = puts
    this.#version = puts
    return true
  }

  #admit(visitor: Visitor): boolean {
    if (!this.guarded) return true
    const { fencingToken, mode } = visitor
    if (fencingToken < (mode === 'exclusive' ? this.#anyFencingToken : this.#exclusiveFencingToken))
      return false
    this.#anyFencingToken = Math.max(this.#anyFencingToken, fencingToken)
    if (mode === 'exclusive') this.#exclusiveFencingToken = fencingToken
    return true
  }

  #record(visitor: Visitor, access: Pick<Access, 'does' | 'accepted' | 'puts' | 'base'>): void {
    const { process, hold, fencingToken, mode } = visitor
    this.#recorder.note(process, {
      kind: 'access',
      register: this.name,
      hold,
      fencingToken,
      mode,
      version: this.#version,
      ...access,
    })
  }
}
