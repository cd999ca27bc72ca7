/**
 * A register that a lock protects, as a resource should behave: it refuses a holder that comes too late.
 *
 * It stores x, the largest exclusive fence that it has seen, and s, the largest fence of any kind. It accepts an exclusive access if its
 * fence is at least s, and then sets both to that fence. It accepts a shared access if its fence is at least x, and then raises s to it. So
 * an old reader may read beside a newer one, and no access comes after that of a newer writer.
 *
 * Reads are checked as writes are. If only writes were checked, an update could be lost:
 * 1. the new holder reads;  2. the write of the old one arrives, with the largest fence seen so far;  3. the new holder writes a value that
 *    it made from the one it had read.
 *
 * A second register accepts every access. It shows which updates would be lost without fences. If it never loses one in a run, the run has
 * proved nothing.
 */
import type { Access, Recorder } from './history.ts'

/** The hold that accesses the register, with its fence at the time. */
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

  /** Replace the value with one that was made from version `base`. */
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
