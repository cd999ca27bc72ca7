import type { Backend } from '../contract.ts'

/** A backend whose listing can omit locks that are held. */
export interface PartlyListedBackend extends Backend {
  /** Tells an operator what the listing omits. A lazy backend knows that once it has loaded. */
  readonly listingCaveat?: string | undefined
}
