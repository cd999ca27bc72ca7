/** The data that the lock protects. It checks fencing tokens, and logs what the workers report. */

/** What protects one write. */
export type Fence =
  /**
   * The resource compares the token with the highest one that it has accepted, by the rule in the
   * library's documentation. Under both rules, a holder may write again with its own token.
   */
  | { readonly kind: 'token'; readonly token: number; readonly rule: 'at least' | 'higher' }
  /** The write went to the lock's own server, which has already decided. */
  | { readonly kind: 'server'; readonly isAccepted: boolean }

/** All times are on the host's monotonic clock. */
export type Report =
  | { readonly kind: 'error'; readonly message: string }
  | { readonly kind: 'grant'; readonly at: number }
  | { readonly kind: 'check'; readonly startedAt: number; readonly hasPassed: boolean }
  | {
      readonly kind: 'write'
      readonly checkStartedAt: number
      readonly sentAt: number
      readonly isSlow: boolean
      readonly fence: Fence | undefined
    }

type Logged<Kind> = Extract<Report, { kind: Kind }> & { readonly process: string }
type Write = Logged<'write'> & { readonly isAccepted: boolean }

export class Resource {
  /** The grants, ordered by time. Each process acquires the lock at most once. */
  readonly grants: Logged<'grant'>[] = []
  readonly checks: Logged<'check'>[] = []
  /** The writes, in the order of their arrival. */
  readonly writes: Write[] = []
  /** Why the last attempt to acquire has failed. */
  lastError = 'none'
  #highest = { token: -Infinity, process: '' }

  receive(process: string, report: Report): void {
    switch (report.kind) {
      case 'error':
        this.lastError = report.message
        return
      case 'grant':
        this.grants.push({ ...report, process })
        this.grants.sort((a, b) => a.at - b.at)
        return
      case 'check':
        this.checks.push({ ...report, process })
        return
      case 'write':
        this.writes.push({ ...report, process, isAccepted: this.#admit(process, report.fence) })
    }
  }

  #admit(process: string, fence: Fence | undefined): boolean {
    if (!fence) return true
    if (fence.kind === 'server') return fence.isAccepted
    const { token, rule } = fence
    const acceptsEqual = rule === 'at least' || process === this.#highest.process
    const isAccepted = acceptsEqual ? token >= this.#highest.token : token > this.#highest.token
    if (isAccepted) this.#highest = { token, process }
    return isAccepted
  }
}
