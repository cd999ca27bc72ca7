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
export interface Accessor {
  readonly process: string
  readonly hold: string
  readonly fencingToken: number
  readonly mode: 'exclusive' | 'shared'
}

export interface ReadResult {
  readonly accepted: boolean
  readonly version: number
}

export class Register {
  readonly name: string
  readonly isFenced: boolean
  /** The number of writes that were based on an old version. */
  lostUpdates = 0

  readonly #recorder: Recorder
  #version = 0
  #lastVersion = 0
  #exclusiveFencingToken = 0
  #anyFencingToken = 0

  constructor(name: string, guarded: boolean, recorder: Recorder) {
    this.name = name
    this.isFenced = guarded
    this.#recorder = recorder
  }

  read(accessor: Accessor): ReadResult {
    const accepted = this.#admit(accessor)
    this.#record(accessor, { op: 'read', accepted })
    return { accepted, version: this.#version }
  }

  /**
   * Writes a value that was derived from version `baseVersion`. Returns whether it was accepted.
   */
  write(accessor: Accessor, baseVersion: number): boolean {
    const accepted = this.#admit(accessor)
    const newVersion = this.#lastVersion + 1
    this.#record(accessor, { op: 'write', accepted, newVersion, baseVersion })
    if (!accepted) return false
    if (baseVersion !== this.#version) this.lostUpdates += 1
    this.#lastVersion = newVersion
    this.#version = newVersion
    return true
  }

  #admit(accessor: Accessor): boolean {
    if (!this.isFenced) return true
    const { fencingToken, mode } = accessor
    if (fencingToken < (mode === 'exclusive' ? this.#anyFencingToken : this.#exclusiveFencingToken))
      return false
    this.#anyFencingToken = Math.max(this.#anyFencingToken, fencingToken)
    if (mode === 'exclusive') this.#exclusiveFencingToken = fencingToken
    return true
  }

  #record(
    accessor: Accessor,
    access: Pick<Access, 'op' | 'accepted' | 'newVersion' | 'baseVersion'>,
  ): void {
    const { process, hold, fencingToken, mode } = accessor
    this.#recorder.record(process, {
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
